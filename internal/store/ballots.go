package store

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Ballots are the promises that this node has given to Paxos proposers. They are kept in memory, so a start
// stands in for them by a blanket promise: one ballot that counts as promised for all keys (rule: blanket-promise).
// keyBallots says which: the highest that was left at Close, or ballotsInUse while the node runs.
// Then the clock's ceiling is above them all.
type Ballots struct {
	paxos.Acceptor

	store            *Store
	previousRunBound uint64      // no earlier start has an open promise above it
	markedInUse      atomic.Bool // keyBallots is ballotsInUse
	// everPromised says that a blanket promise may stand for a promise of this directory. Otherwise no ballot can have missed a
	// plain write here, and so a cluster that has never taken a ballot needs none after a crash either.
	everPromised atomic.Bool
	// restarted says that an earlier process may have answered the writes of other nodes.
	restarted atomic.Bool
	sweeps    atomic.Uint64
}

const ballotsInUse = math.MaxUint64

// Strong reports whether the cluster's format has ballots. pl may be nil.
func (pl *Place) Strong() bool { return pl != nil && pl.Ballots }

func (b *Ballots) load() error {
	keys := &b.store.Keys
	former, err := keys.Number(keyBallots)
	promised, bad := keys.Number(keyPromised)
	b.previousRunBound = former
	if former == ballotsInUse || b.store.Damage.KeysLost() {
		b.previousRunBound = b.store.Clock.OldCeiling()
	}
	unrecorded := keys.Get(keyBallots) != nil && keys.Get(keyPromised) == nil // Versions up to 0.5.0 do not record whether they have promised one.
	b.everPromised.Store(promised == 1 || unrecorded)
	return cmp.Or(err, bad)
}

func (b *Ballots) resume() {
	if defences.StartBlanket && b.store.Place().Strong() {
		if b.everPromised.Load() {
			b.NoteOwnBlanket(b.previousRunBound)
		}
		b.RaiseBlanket(0, LastToken, b.previousRunBound)
		b.NoteStart(b.store.Clock.EndedBy())
		b.restarted.Store(true)
	}
}

// DateStart must be called when the clocks have been compared. The old ceiling has stood in for the end of the last
// process so far, although it may be far ahead, or behind a write that an idle node took just before a crash.
func (b *Ballots) DateStart(ago time.Duration) {
	if b.restarted.Load() {
		b.NoteStart(b.store.Clock.In(-ago))
	}
}

// Reserved reports whether a ballot may be promised without a write to the disk. It never blocks.
func (b *Ballots) Reserved(ballot uint64) bool {
	return b.markedInUse.Load() && b.everPromised.Load() && b.store.Clock.TryNext(ballot)
}

// Reserve sees to it that every later start takes the ballot for promised.
func (b *Ballots) Reserve(ctx context.Context, ballot uint64, deadline time.Time) error {
	if err := b.store.changing.LockBefore(ctx, deadline); err != nil {
		return err
	}
	defer b.store.changing.Unlock()
	return b.reserveLocked(ctx, ballot, true, deadline)
}

// reserveLocked is Reserve. own says that the promise is this node's own, or counts as that.
func (b *Ballots) reserveLocked(ctx context.Context, ballot uint64, own bool, deadline time.Time) error {
	promised := own || b.everPromised.Load()
	if !b.markedInUse.Load() || promised != b.everPromised.Load() {
		var mark uint64
		if promised {
			mark = 1
		}
		err := errs.FromEngine(b.store.Keys.Set(Number(keyBallots, ballotsInUse), Number(keyPromised, mark)))
		if errors.Is(err, errs.Uncertain) { // Only the marks are uncertain; nothing of the caller's was written.
			return errs.ReadOnly
		}
		if err != nil {
			return err
		}
		b.markedInUse.Store(true)
		b.everPromised.Store(promised)
	}
	_, err := b.store.Clock.Next(ctx, ballot, deadline)
	return err
}

// promiseRangesLocked promises a stamp for all keys of the partitions, in the place of promises that were
// lost, or that their former owners gave. partial says that this node may have left out an owner when it copied the
// records, and so may lack one of those ballots. The promises then count as its own. Store.changing is held.
func (b *Ballots) promiseRangesLocked(partitions ring.Set, stamp uint64, partial bool) error {
	place := b.store.Place()
	if !place.Strong() || partitions.Len() == 0 {
		return nil
	}
	if err := b.reserveLocked(b.store.life.Context(), stamp, partial, run.Forever); err != nil {
		return err
	}
	if partial {
		b.NoteOwnBlanket(stamp)
	}
	for lo, hi := range place.tokenRanges(partitions) {
		b.RaiseBlanket(lo, hi, stamp)
	}
	return nil
}

// Admit says whether this node may promise a ballot for a token now, in the proposer's epoch.
func (b *Ballots) Admit(epoch, token, ballot uint64) (status replica.Status, higher uint64) {
	s := b.store
	if s.entering.Load() { // This is asked first, so that the place below is not one that is being replaced.
		return replica.Stale, 0
	}
	place := s.Place()
	p := place.Ring.Partition(token)
	switch status := place.Admit(epoch, p); {
	case status != replica.OK:
		return status, 0
	case s.Damage.Incomplete().Has(p):
		return replica.Damaged, 0
	case b.Waits(token, ballot):
		return replica.NotReady, 0
	case ballot <= s.Horizons.At(p).Promised:
		return replica.Superseded, s.Horizons.At(p).Promised
	case ballot <= s.Clock.OldCeiling() && place.Alone(): // A lone node has no horizon while it is empty.
		return replica.Superseded, s.Clock.OldCeiling()
	}
	return replica.OK, 0
}

// endStaleLeases frees the keys whose owners have changed since an earlier place, which may be nil. The records of
// the ballots that hold them would be refused, and the next ballots would wait for those until the leases are over.
func (b *Ballots) endStaleLeases(old *Place) {
	if old == nil {
		return
	}
	place := b.store.Place()
	b.EndLeasesEarly(run.Now(), func(token uint64) bool {
		return place.Admit(old.Number, place.Ring.Partition(token)) == replica.Stale
	})
}

// Waits reports whether a stamp is below a blanket promise that the time has yet to reach, as after a crash.
// To tell that promise would push the others' stamps ahead.
func (b *Ballots) Waits(token, stamp uint64) bool {
	return !b.Below(stamp) && stamp <= b.Blanket(token) && b.store.Clock.In(time.Millisecond) < b.Blanket(token)
}

// vote gives the dot that stands against a client's write which has just become visible, or zero.
// Causal writes are judged by whether the copy is open, unless they were sent under a ballot.
func (b *Ballots) vote(rec *lsm.Record) vclock.Dot {
	if rec.Kind == lsm.Causal && !rec.Max.Strong() {
		return vclock.Dot{}
	}
	return b.Objection(rec.Token, rec.Max, rec.Newer, run.Now)
}

// supersedingDot gives newer, which this node holds above a write-back with the dot d, if the call of that write may
// make it again because of this node. Otherwise it gives zero (rule: read-once).
func (b *Ballots) supersedingDot(token uint64, d, newer vclock.Dot) vclock.Dot {
	finality := paxos.FinalityOf(d)
	mayBeStampedAgain := !d.Strong() && finality != paxos.Low
	if newer.IsZero() || !mayBeStampedAgain || !defences.ReadOnce {
		return vclock.Dot{}
	}
	if b.store.callIsOver(d) || !b.MayObject(token, d, finality == paxos.Final) {
		return vclock.Dot{}
	}
	return newer
}

// A promise that has outlasted its first sweeps is likely to stay open until the horizon passes it. So the disk is asked about
// those whose ballot is older than youngPromiseAge only in one sweep of fullSweepEvery, unless the table is crowded.
const youngPromiseAge, fullSweepEvery = time.Second, 32

// Sweep forgets the promises that are obsolete. If the table is half full, blanket promises take the place of
// those that have stayed open for longer than a call can take. It waits for the disk.
func (b *Ballots) Sweep() { b.sweep(b.sweeps.Add(1)%fullSweepEvery == 0) }

// sweep is Sweep. Unless it is thorough it keeps the old promises of which memory alone cannot tell.
func (b *Ballots) sweep(thorough bool) {
	s, promises := b.store, b.Promises()
	crowded := len(promises) > paxos.MaxPromises/2 || worst.Blankets
	abandoned := s.Clock.In(-s.life.MaxRequest)
	young := s.Clock.In(-youngPromiseAge)
	obsolete := promises[:0]
	var key []byte
	for i, p := range promises {
		if i%lsm.PrefetchTokens == 0 {
			b.prefetch(promises[i:])
		}
		key = append(key[:0], p.Key...)
		switch {
		case b.isObsolete(p, key, thorough || crowded || p.Ballot > young):
			obsolete = append(obsolete, p)
		case crowded && p.Ballot < abandoned:
			b.NoteOwnBlanket(p.Ballot)
			b.RaiseBlanket(p.Token, p.Token, p.Ballot)
			obsolete = append(obsolete, p)
		}
	}
	if len(obsolete) == 0 {
		return
	}
	s.changing.Lock()
	s.barrier.Drain()
	s.changing.Unlock()
	_ = s.tree.ApplySync(nil) // After this, all writes that were accepted have had their vote or have failed.
	b.Forget(run.Now(), obsolete)
}

// prefetch makes the reads for the first of the promises cheaper.
func (b *Ballots) prefetch(promises []paxos.Promise) {
	tokens := make([]uint64, 0, lsm.PrefetchTokens)
	for _, p := range promises[:min(len(promises), lsm.PrefetchTokens)] {
		tokens = append(tokens, p.Token)
	}
	b.store.Prefetch(tokens...)
}

// isObsolete reports whether the promise of a key is known to be obsolete, or concerns a partition that has moved away.
func (b *Ballots) isObsolete(p paxos.Promise, key []byte, mayReadDisk bool) bool {
	if place := b.store.Place(); !place.Held.Has(place.Ring.Partition(p.Token)) {
		return true
	}
	if p.Ballot <= b.store.Horizons.horizonForToken(p.Token) { // A released promise has gone back to 0, if it was the first.
		return true
	}
	return b.localRecordSatisfies(key, mayReadDisk, func(c Copy) bool { return p.Obsolete(&c.Record, c.Horizon.Stamp) })
}

// localRecordSatisfies reports whether the copy of a key can be read, and meets a condition.
func (b *Ballots) localRecordSatisfies(key []byte, mayReadDisk bool, condition func(Copy) bool) (met bool) {
	test := func(c Copy) { met = condition(c) }
	inMemory := b.store.Peek(key, test)
	if inMemory || !mayReadDisk {
		return met
	}
	err := b.store.visit(key, test)
	return err == nil && met
}

// blocksHorizon reports whether a new horizon for the partitions would pass a record that a ballot above it has not
// seen. Reads trust the records behind a horizon after a crash, so such a horizon must not be recorded. The next round's
// lies above that ballot, and closes it (rule: missed-record). It may wait for the disk.
func (b *Ballots) blocksHorizon(partitions ring.Set, horizon uint64) bool {
	s := b.store
	rising := s.Place().Ring.Select(func(p int) bool { return partitions.Has(p) && s.Horizons.At(p).Recorded < horizon })
	if rising.Len() == 0 || !defences.MissedRecords {
		return false
	}
	isMissed := func(c Copy) bool { return c.Contested && c.Found() && c.Dot.Stamp <= horizon }
	hasMissed := func(p paxos.Promise) bool {
		return rising.Has(s.Place().Ring.Partition(p.Token)) && b.localRecordSatisfies([]byte(p.Key), true, isMissed)
	}
	// The blanket promise is read last, since a promise may turn into it.
	return slices.ContainsFunc(b.Answered(horizon), hasMissed) || horizon < b.OwnBlanket()
}

// close leaves the next start a blanket promise that is no higher than it must be.
func (b *Ballots) close() error {
	if !b.markedInUse.Load() {
		return nil
	}
	b.sweep(true)
	return errs.FromEngine(b.store.Keys.Set(Number(keyBallots, b.Highest())))
}
