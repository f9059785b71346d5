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

// Ballots holds the promises that this node has made to Paxos proposers. They are kept only in memory. To honour
// them after a restart, the node promises a single ballot, at least as high as any of them, for all keys (rule:
// blanket-promise).
//
// After a clean shutdown, that ballot is the highest outstanding promise, which Close saves in keyBallots. After a
// crash, the key still holds unsavedPromisesMarker, and the clock's durable upper bound is used instead.
type Ballots struct {
	paxos.Acceptor

	store *Store
	// previousRunBound is an upper bound on the unfinished Paxos ballots that this node promised before it
	// restarted.
	previousRunBound uint64
	// hasSavedMarker is set once the disk records that this process may hold Paxos promises in memory (see
	// unsavedPromisesMarker).
	hasSavedMarker atomic.Bool
	// everPromised is set if this node may ever have promised a Paxos ballot. After a crash, such a node must
	// assume that a promise it has forgotten conflicts with its recent last-writer-wins writes. The flag spares
	// that cost to clusters that never use Paxos.
	everPromised atomic.Bool
	// restarted is set if this node may have replied to other nodes' writes before its last restart.
	restarted atomic.Bool
	sweeps    atomic.Uint64
}

const unsavedPromisesMarker = math.MaxUint64

// Strong reports whether the cluster's format supports strong (Paxos) writes. pl may be nil.
func (pl *Place) Strong() (supportsPaxos bool) { return pl != nil && pl.Ballots }

func (b *Ballots) load() error {
	keys := &b.store.Keys
	former, err := keys.GetUint64(keyBallots)
	promised, bad := keys.GetUint64(keyPromised)
	b.previousRunBound = former
	if former == unsavedPromisesMarker || b.store.Damage.HasLostSystemKeys() {
		b.previousRunBound = b.store.Clock.PreviousRunCeiling()
	}
	// Versions up to 0.5.0 do not record whether they ever promised a ballot, so assume that they did.
	unrecorded := keys.Get(keyBallots) != nil && keys.Get(keyPromised) == nil
	b.everPromised.Store(promised == 1 || unrecorded)
	return cmp.Or(err, bad)
}

func (b *Ballots) restorePromisesAfterRestart() {
	if defences.StartBlanket && b.store.Place().Strong() {
		if b.everPromised.Load() {
			b.NoteOwnRangePromise(b.previousRunBound)
		}
		b.RaiseRangePromise(0, LastToken, b.previousRunBound)
		b.NoteRestart(b.store.Clock.PreviousRunEnd())
		b.restarted.Store(true)
	}
}

// SetStartTime tells the Paxos acceptor how long ago this process started. Call it once the clock has been compared
// with other members.
//
// Until then, the restart time is estimated from the clock's saved upper bound. That estimate may be far too late,
// or too early if an idle node accepted a write just before crashing.
func (b *Ballots) SetStartTime(ago time.Duration) {
	if !b.restarted.Load() {
		return
	}
	s := b.store
	began := s.Clock.StampFromNow(-ago)
	b.NoteRestart(began)
	if !s.Place().Alone() {
		s.Watermark.noteRestart(ago, max(began, s.Clock.Last()))
	}
}

// IsReserved reports whether a ballot may be promised without a write to the disk. It never blocks.
func (b *Ballots) IsReserved(ballot uint64) bool {
	return b.hasSavedMarker.Load() && b.everPromised.Load() && b.store.Clock.TryAdvancePast(ballot)
}

// Reserve writes to disk whatever is needed for this node to keep a Paxos promise of the given ballot across a
// restart.
func (b *Ballots) Reserve(ctx context.Context, ballot uint64, deadline time.Time) error {
	if err := b.store.changing.LockBefore(ctx, deadline); err != nil {
		return err
	}
	defer b.store.changing.Unlock()
	return b.makePromiseDurableLocked(ctx, ballot, true, deadline)
}

// makePromiseDurableLocked implements Reserve. isOwnPromise is false for a promise that this node only inherits from a
// partition's former owner. Store.changing must be held.
func (b *Ballots) makePromiseDurableLocked(ctx context.Context, ballot uint64, isOwnPromise bool, deadline time.Time) error {
	promised := isOwnPromise || b.everPromised.Load()
	if !b.hasSavedMarker.Load() || promised != b.everPromised.Load() {
		var mark uint64
		if promised {
			mark = 1
		}
		err := errs.FromEngine(b.store.Keys.Set(Uint64Setting(keyBallots, unsavedPromisesMarker), Uint64Setting(keyPromised, mark)))
		if errors.Is(err, errs.Uncertain) {
			// Do not report an unknown outcome. Only the metadata write is uncertain, and the caller's write has not
			// begun.
			return errs.ReadOnly
		}
		if err != nil {
			return err
		}
		b.hasSavedMarker.Store(true)
		b.everPromised.Store(promised)
	}
	_, err := b.store.Clock.Next(ctx, ballot, deadline)
	return err
}

// promiseBallotForPartitionsLocked promises a Paxos ballot for every key in the partitions. This stands in for
// promises that were lost, or that the partitions' former owners made. Store.changing must be held.
//
// maySkipOwner means that the data may have been copied from only some of the owners, so a value written by an old
// ballot may be missing here. The node then acts as if it had made and forgotten the promises itself.
func (b *Ballots) promiseBallotForPartitionsLocked(partitions ring.Set, ballot uint64, maySkipOwner bool) error {
	place := b.store.Place()
	if !place.Strong() || partitions.Len() == 0 {
		return nil
	}
	if err := b.makePromiseDurableLocked(b.store.life.Context(), ballot, maySkipOwner, run.Forever); err != nil {
		return err
	}
	if maySkipOwner {
		b.NoteOwnRangePromise(ballot)
	}
	for lo, hi := range place.tokenRanges(partitions) {
		b.RaiseRangePromise(lo, hi, ballot)
	}
	return nil
}

// AdmitPrepare checks whether this node may answer a Paxos prepare request, and returns OK if so. If the ballot is
// too low, it returns Superseded and the timestamp that the next ballot must exceed.
func (b *Ballots) AdmitPrepare(epoch, token, ballot uint64) (status replica.Status, higher uint64) {
	s := b.store
	if s.installingEpoch.Load() {
		// Reject the request while a new epoch is being installed. This check must precede s.Place below, or the
		// ballot could be promised under the old partition assignment.
		return replica.Stale, 0
	}
	place := s.Place()
	p := place.Ring.Partition(token)
	switch status := place.Admit(epoch, p); {
	case status != replica.OK:
		return status, 0
	case s.Damage.IncompletePartitions().Has(p):
		return replica.Damaged, 0
	case b.MustWaitForClock(token, ballot):
		return replica.NotReady, 0
	case ballot <= s.Horizons.ForPartition(p).Promised:
		return replica.Superseded, s.Horizons.ForPartition(p).Promised
	case ballot <= s.Clock.PreviousRunCeiling() && place.Alone():
		// Reject every ballot that may date from before the restart. The previous case normally does that, but a
		// single node without data never advances its closed timestamp.
		return replica.Superseded, s.Clock.PreviousRunCeiling()
	}
	return replica.OK, 0
}

// endStaleLeases ends the Paxos leases on keys whose owners have changed with the new epoch. The lease holders'
// proposals would be rejected anyway, and other proposers would wait needlessly. old is nil for the first epoch.
func (b *Ballots) endStaleLeases(old *Place) {
	if old == nil {
		return
	}
	place := b.store.Place()
	b.EndLeasesEarly(run.Now(), func(token uint64) bool {
		return place.Admit(old.Number, place.Ring.Partition(token)) == replica.Stale
	})
}

// MustWaitForClock reports whether a request must be deferred until the clock has passed the Paxos ballot that this
// node promised for all keys after a crash. That ballot lies slightly in the future. A rejection would carry the
// ballot to the sender and push the sender's clock ahead too.
func (b *Ballots) MustWaitForClock(token, stamp uint64) bool {
	return !b.AllPromisesBelow(stamp) && stamp <= b.RangePromise(token) && b.store.Clock.StampFromNow(time.Millisecond) < b.RangePromise(token)
}

// acceptOrRejectWrite decides whether this replica accepts a client write that has just become visible. It returns zero to
// accept, or else the dot (write ID) of the newer write or Paxos promise. It always accepts a causal write made
// without Paxos, because reads detect its conflicts (see LocalRecord.Contested).
func (b *Ballots) acceptOrRejectWrite(rec *lsm.Record) vclock.Dot {
	if rec.Kind == lsm.Causal && !rec.Max.Strong() {
		return vclock.Dot{}
	}
	return b.VoteOrReject(rec.Token, rec.Max, rec.Newer, run.Now)
}

// newerWriteToReport returns the ID of the newer local write to report in the reply to a read repair of write d, or
// zero.
//
// The newer write is reported only if this node may reject the original request for d. The coordinator would then
// retry d with a new timestamp, and readers could see the value take effect twice (rule: read-once).
func (b *Ballots) newerWriteToReport(token uint64, d, newer vclock.Dot) vclock.Dot {
	finality := paxos.RetryClassOf(d)
	mayBeStampedAgain := !d.Strong() && finality != paxos.LowLevel
	if newer.IsZero() || !mayBeStampedAgain || !defences.ReadOnce {
		return vclock.Dot{}
	}
	if b.store.hasClientCallEnded(d) || !b.MayRejectWrite(token, d, finality == paxos.Final) {
		return vclock.Dot{}
	}
	return newer
}

// Deciding whether a Paxos promise can be discarded may take a disk read. Promises older than youngPromiseAge get
// that read only once in fullSweepEvery sweeps, unless the promise table is over half full. They rarely become
// obsolete before tombstone GC passes them, which can be detected without a read.
const (
	youngPromiseAge = time.Second
	fullSweepEvery  = 32
)

// SweepPromises discards obsolete Paxos promises. If the promise table is over half full, it also frees the entries
// older than the request timeout, by promising their ballots for a whole token range. It may block on the disk.
func (b *Ballots) SweepPromises() { b.sweepPromises(b.sweeps.Add(1)%fullSweepEvery == 0) }

// sweepPromises implements SweepPromises. Unless thorough is set, it keeps old promises that it cannot check without reading the
// disk.
func (b *Ballots) sweepPromises(thorough bool) {
	s := b.store
	promises := b.Promises()
	crowded := len(promises) > paxos.MaxPromises/2 || worst.Blankets
	abandoned := s.Clock.StampFromNow(-s.life.MaxRequest)
	young := s.Clock.StampFromNow(-youngPromiseAge)
	obsolete := promises[:0]
	var key []byte
	for i, p := range promises {
		if i%lsm.PrefetchTokens == 0 {
			b.prefetchPromisedKeys(promises[i:])
		}
		key = append(key[:0], p.Key...)
		switch {
		case b.isPromiseObsolete(p, key, thorough || crowded || p.Ballot > young):
			obsolete = append(obsolete, p)
		case crowded && p.Ballot < abandoned:
			b.NoteOwnRangePromise(p.Ballot)
			b.RaiseRangePromise(p.Token, p.Token, p.Ballot)
			obsolete = append(obsolete, p)
		}
	}
	if len(obsolete) == 0 {
		return
	}
	s.changing.Lock()
	s.barrier.Drain()
	s.changing.Unlock()
	// Wait for the writes in flight, which must still be checked against the promises that are about to be
	// discarded.
	_ = s.tree.ApplySync(nil)
	b.ForgetPromises(run.Now(), obsolete)
}

// prefetchPromisedKeys warms the CPU cache for looking up the keys of the first few promises.
func (b *Ballots) prefetchPromisedKeys(promises []paxos.Promise) {
	tokens := make([]uint64, 0, lsm.PrefetchTokens)
	for _, p := range promises[:min(len(promises), lsm.PrefetchTokens)] {
		tokens = append(tokens, p.Token)
	}
	b.store.Prefetch(tokens...)
}

// isPromiseObsolete reports whether the promise of a key is known to be obsolete, or concerns a partition that has moved away.
func (b *Ballots) isPromiseObsolete(p paxos.Promise, key []byte, mayReadDisk bool) bool {
	if place := b.store.Place(); !place.Held.Has(place.Ring.Partition(p.Token)) {
		return true
	}
	if p.Ballot <= b.store.Horizons.horizonForToken(p.Token) {
		// Tombstone GC has passed the ballot. This is also true for a key whose only promise was withdrawn, which
		// resets the ballot to 0.
		return true
	}
	return b.localRecordSatisfies(key, mayReadDisk, func(c LocalRecord) bool { return p.IsObsolete(&c.Record, c.Horizon.Stamp) })
}

// localRecordSatisfies reports whether the local record of key can be read and satisfies condition.
func (b *Ballots) localRecordSatisfies(key []byte, mayReadDisk bool, condition func(LocalRecord) bool) (met bool) {
	test := func(c LocalRecord) { met = condition(c) }
	inMemory := b.store.VisitInMemory(key, test)
	if inMemory || !mayReadDisk {
		return met
	}
	err := b.store.visitRecord(key, test)
	return err == nil && met
}

// blocksHorizonAdvance reports whether an unfinished Paxos ballot prevents advancing the partitions' tombstone GC
// horizon (rule: missed-record). It may block on the disk.
//
// Reads treat every record below the horizon as final. But a proposer that has not seen such a record could still
// overwrite it, and after a crash no promise would remain to warn them. The delay is temporary, because the next
// horizon will be above the ballot and make it obsolete.
func (b *Ballots) blocksHorizonAdvance(partitions ring.Set, horizon uint64) bool {
	s := b.store
	rising := s.Place().Ring.Select(func(p int) bool { return partitions.Has(p) && s.Horizons.ForPartition(p).Recorded < horizon })
	if rising.Len() == 0 || !defences.MissedRecords {
		return false
	}
	isMissed := func(c LocalRecord) bool { return c.Contested && c.Found() && c.Dot.Stamp <= horizon }
	hasMissed := func(p paxos.Promise) bool {
		return rising.Has(s.Place().Ring.Partition(p.Token)) && b.localRecordSatisfies([]byte(p.Key), true, isMissed)
	}
	// Check per-key promises before the promise that covers all keys. A concurrent sweep may merge the former into
	// the latter.
	return slices.ContainsFunc(b.AnsweredPromises(horizon), hasMissed) || horizon < b.OwnRangePromise()
}

// close saves the highest outstanding Paxos promise, so that the restarted node rejects as few ballots as possible.
func (b *Ballots) close() error {
	if !b.hasSavedMarker.Load() {
		return nil
	}
	b.sweepPromises(true)
	return errs.FromEngine(b.store.Keys.Set(Uint64Setting(keyBallots, b.HighestPromise())))
}
