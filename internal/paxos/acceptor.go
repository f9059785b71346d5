package paxos

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// MaxPromises bounds the keys with a promise, and the prepares that wait, of one owner.
	MaxPromises = 1 << 18
	// The tokens are cut into 1<<rangeBits ranges, each with a blanket promise, and these share the locks.
	rangeBits, lockBits = 12, 6
)

// An Acceptor has the promises of one owner. They are only in memory. The zero Acceptor is ready.
//
// The promise of a key is the higher of the ballot in its entry and the blanket promise of its token's range.
// A blanket promise stands for promises that were forgotten, or that another owner may have given.
//
// A promise is open until the key's record covers it, or the horizon has passed it. Then it is obsolete. While it is
// open, its ballot may get a value chosen that is made without what this owner has stored since.
// An answer is firm if that cannot be so: the promise is obsolete, or was given along with this record.
// Doubts has the reasons why one is not.
//
// So that proposers do not outbid each other for ever, a ballot holds its key for a short time, its lease.
// Higher ones wait in their order until its record has come. Nothing but progress rests on that.
type Acceptor struct {
	ranges [1 << rangeBits]struct {
		promise atomic.Uint64
		entries atomic.Int32 // lets calls for other ranges go without a lock
		// maxForgotten is the highest ballot whose entry was dropped.
		maxForgotten atomic.Uint64
	}
	// parentWrites and copies are the plain writes that strong ones began with, and the writes that came
	// by repair. See Objection.
	parentWrites, repairedWrites writeHistory
	votes                        recentVotes
	shards                       [1 << lockBits]struct {
		sync.Mutex
		entries map[uint64]*promiseEntry // by token
	}
	size            atomic.Int64  // entries and waiting prepares
	waiters         atomic.Int64  // prepares and writes that wait for the end of a lease
	forgetCount     atomic.Uint64 // see Drops
	maxRangePromise atomic.Uint64 // the highest blanket promise
	ownRangePromise atomic.Uint64 // see NoteOwnBlanket
	restartStamp    atomic.Uint64 // see NoteStart
}

// An promiseEntry is the promise of one key. The lock of its shard guards it.
type promiseEntry struct {
	key  string
	next *promiseEntry // of another key with the same token

	// prevBallot is what the promise goes back to if the ballot is released.
	ballot, prevBallot uint64
	prepareID          uint64 // of the prepare that has the ballot
	// shown names a record, if hasShown: every open promise was given with that record, or will be
	// with a newer one. See answerFingerprint.
	shown    vclock.Dot
	hasShown bool
	// shownExpired says that all proposers that were shown that record find it expired.
	shownExpired bool
	// readPending says that the record for the prepare that has the ballot is yet to be read.
	readPending bool

	leasedUntil time.Time     // zero if the key is not held
	waiting     []*Prepare    // by ascending ballot; only while the key is held
	leaseEnded  chan struct{} // closed when the lease ends; nil unless a write waits for that
}

// A Prepare asks an owner to promise a ballot for a key.
type Prepare struct {
	Key           string
	Token, Ballot uint64
	// ID tells it from another proposer's prepare of the same ballot.
	ID uint64
	// Lease is how long the ballot is to hold the key.
	Lease time.Duration
	// FindsExpired says that the proposer is certain to find the record expired. The owner sets it before NoteShown.
	FindsExpired bool
	// Decided is called once, at once or when the prepare has had its turn, and without a lock. With
	// OK the ballot is promised, and the key must be read for NoteShown next. With Superseded, higher is
	// the promise that stands against it. It must not block.
	Decided func(status replica.Status, higher uint64)

	prevBallot uint64 // the promise that this one has replaced
}

// A prepareDecision is a call of Decided that waits until the lock is given up.
type prepareDecision struct {
	*Prepare
	status replica.Status
	higher uint64
}

func deliverDecisions(decisions []prepareDecision) {
	for _, d := range decisions {
		d.Decided(d.status, d.higher)
	}
}

func rangeIndex(token uint64) uint64 {
	if worst.Blankets {
		return 0
	}
	return token >> (64 - rangeBits)
}

// lockShard locks the shard of a token, and gives the first entry of that token, or nil.
func (a *Acceptor) lockShard(token uint64) (first *promiseEntry, mu *sync.Mutex) {
	s := &a.shards[token>>(64-lockBits)]
	s.Lock()
	return s.entries[token], &s.Mutex
}

// find gives the entry of a key among those of its token, or nil.
func (e *promiseEntry) find(key string) *promiseEntry {
	for e != nil && e.key != key {
		e = e.next
	}
	return e
}

// Prepare promises a ballot if it is above the key's promise. While the key is held it waits.
func (a *Acceptor) Prepare(now time.Time, p *Prepare) {
	first, mu := a.lockShard(p.Token)
	var decisions []prepareDecision
	switch e := first.find(p.Key); {
	case a.size.Load() >= MaxPromises:
		decisions = []prepareDecision{{Prepare: p, status: replica.Overloaded}}
	case e == nil:
		e = a.addLocked(first, p.Token, p.Key)
		decisions = []prepareDecision{a.promiseLocked(now, e, p)}
	case !e.leasedUntil.IsZero() && p.Ballot > e.ballot:
		i, _ := slices.BinarySearchFunc(e.waiting, p, compareBallots)
		e.waiting = slices.Insert(e.waiting, i, p)
		a.size.Add(1)
		a.waiters.Add(1)
		if !now.Before(e.leasedUntil) {
			decisions = a.endLeaseLocked(now, e)
		}
	default:
		decisions = []prepareDecision{a.promiseLocked(now, e, p)}
	}
	mu.Unlock()
	deliverDecisions(decisions)
}

func compareBallots(p, q *Prepare) int { return Dot(p.Ballot).Compare(Dot(q.Ballot)) }

func (a *Acceptor) addLocked(first *promiseEntry, token uint64, key string) *promiseEntry {
	s := &a.shards[token>>(64-lockBits)]
	e := &promiseEntry{key: key, next: first}
	if s.entries == nil {
		s.entries = map[uint64]*promiseEntry{}
	}
	s.entries[token] = e
	a.ranges[rangeIndex(token)].entries.Add(1)
	a.size.Add(1)
	return e
}

// promiseLocked decides about a prepare whose turn it is. An equal ballot is refused too, so that a
// ballot belongs to one proposer, and its dot to one record.
func (a *Acceptor) promiseLocked(now time.Time, e *promiseEntry, p *Prepare) prepareDecision {
	promise := max(e.ballot, a.ranges[rangeIndex(p.Token)].promise.Load())
	if p.Ballot < promise || (p.Ballot == promise && defences.StrictBallots) {
		return prepareDecision{p, replica.Superseded, promise}
	}
	p.prevBallot, e.prevBallot = e.ballot, e.ballot
	e.ballot = p.Ballot
	e.prepareID = p.ID
	e.readPending = true
	e.leasedUntil = now.Add(p.Lease)
	if worst.Leases {
		e.leasedUntil = now
	}
	return prepareDecision{Prepare: p, status: replica.OK}
}

// endLeaseLocked lets waiting writes go on, and gives the key to the lowest waiting ballot.
func (a *Acceptor) endLeaseLocked(now time.Time, e *promiseEntry) (decisions []prepareDecision) {
	e.leasedUntil = time.Time{}
	if e.leaseEnded != nil {
		close(e.leaseEnded)
		e.leaseEnded = nil
		a.waiters.Add(-1)
	}
	for len(e.waiting) > 0 && e.leasedUntil.IsZero() {
		decisions = append(decisions, a.promiseLocked(now, e, e.waiting[0]))
		a.removeWaitingLocked(e, 0)
	}
	return decisions
}

func (a *Acceptor) removeWaitingLocked(e *promiseEntry, i int) {
	e.waiting = slices.Delete(e.waiting, i, i+1)
	a.size.Add(-1)
	a.waiters.Add(-1)
}

// NoteShown takes the record that was read after p was promised, with the horizon of before the read.
// It reports whether no earlier ballot can replace that record any more.
func (a *Acceptor) NoteShown(p *Prepare, r *replica.Record, horizon uint64) (uncontested bool) {
	first, mu := a.lockShard(p.Token)
	defer mu.Unlock()
	e := first.find(p.Key)
	earlierObsolete := isPromiseObsolete(p.prevBallot, r, horizon)
	earlierShown := e.allBallotsHaveSeen(r, horizon)
	// Only the prepare that has the ballot tells what that ballot has seen. TestLateReadOfAReleasedPrepare stages why:
	//
	//  1. Owner A promises ballot 20 to proposer P, and begins to read the key from its disk. P gives up and releases it.
	//  2. A promises ballot 20 to proposer Q, and shows it the old value.
	//  3. A stores a put, and the read for P finds that. Q has not seen the put, so A's answer with it is not firm.
	if e != nil && e.ballot == p.Ballot && e.prepareID == p.ID {
		e.shown = answerFingerprint(r, horizon)
		e.hasShown = earlierObsolete || earlierShown
		e.shownExpired = p.FindsExpired && (earlierObsolete || e.shownExpired)
		e.readPending = false
		if invariants.Enabled {
			a.checkPromiseLocked(p)
		}
	}
	if !defences.Lapsed {
		earlierObsolete = earlierObsolete || earlierShown
	}
	return earlierObsolete && isRangePromiseObsolete(a.Blanket(p.Token), r, horizon)
}

// allBallotsHaveSeen reports whether all open promises of the entry, which may be nil, were given with r.
func (e *promiseEntry) allBallotsHaveSeen(r *replica.Record, horizon uint64) bool {
	return e != nil && e.hasShown && e.shown == answerFingerprint(r, horizon)
}

// answerFingerprint tells one answer from another. Without a record that is the horizon: under a higher one a
// delete may have come and gone. Causal records with one dot can differ, so their skeletons count too.
func answerFingerprint(r *replica.Record, horizon uint64) vclock.Dot {
	switch {
	case !r.Found() && defences.ShownHorizon:
		return vclock.Dot{Stamp: horizon}
	case r.Causal:
		var buf [128]byte
		return vclock.Dot{Stamp: r.Dot.Stamp, Actor: xxhash.Sum64(vclock.AppendSkeleton(buf[:0], r.Value))}
	}
	return r.Dot
}

// isRangePromiseObsolete is like obsolete, for a blanket promise. That does not count against a causal record above it that
// has never met a ballot, or every causal write after a heal or a move would need a ballot. A causal delete
// does need one, since the blanket promise may stand for a seal that would bring the value back.
func isRangePromiseObsolete(rangePromise uint64, r *replica.Record, horizon uint64) bool {
	if !r.Causal || r.Dot.Stamp <= rangePromise || rangePromise <= horizon {
		return isPromiseObsolete(rangePromise, r, horizon)
	}
	set, err := r.Set()
	metBallot := highestBallot(set.History) != 0
	deletes := slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Tombstone }) && defences.DeleteBlanket
	exempt := !metBallot && !deletes
	return err == nil && (exempt || set.Contains(Dot(rangePromise)))
}

// isPromiseObsolete reports whether a record, or the horizon, leaves no room for the value of a ballot. A causal
// write with a higher stamp still does: the value would stand beside it.
func isPromiseObsolete(ballot uint64, r *replica.Record, horizon uint64) bool {
	switch {
	case ballot <= horizon:
		return true
	case !r.Causal, r.Dot.Strong(): // A history whose highest dot is a ballot's contains all lower ballots.
		return !r.Dot.Less(Dot(ballot))
	}
	set, err := r.Set()
	return err == nil && set.Contains(Dot(ballot))
}

// Release takes back a prepare whose proposer will never send a record under its ballot.
func (a *Acceptor) Release(now time.Time, p *Prepare) {
	first, mu := a.lockShard(p.Token)
	if invariants.Enabled {
		a.dropGhostPromisesLocked(p.Token, func(told ghostPromise, id uint64) bool { return told.key == p.Key && id == p.ID })
	}
	var decisions []prepareDecision
	if e := first.find(p.Key); e != nil && e.ballot == p.Ballot && e.prepareID == p.ID {
		e.ballot = e.prevBallot
		decisions = a.endLeaseLocked(now, e)
	} else if e != nil {
		if i := slices.IndexFunc(e.waiting, func(q *Prepare) bool { return q.ID == p.ID }); i >= 0 {
			decisions = []prepareDecision{{e.waiting[i], replica.Superseded, e.ballot}}
			a.removeWaitingLocked(e, i)
		}
	}
	mu.Unlock()
	deliverDecisions(decisions)
}

// Blanket is the blanket promise of a token's range: the least that is promised for any of its keys.
func (a *Acceptor) Blanket(token uint64) uint64 { return a.ranges[rangeIndex(token)].promise.Load() }

// RaiseBlanket promises a stamp for all keys with tokens from lo to hi, and for some around them.
func (a *Acceptor) RaiseBlanket(lo, hi, stamp uint64) {
	storeMax(&a.maxRangePromise, stamp)
	for i := rangeIndex(lo); i <= rangeIndex(hi); i++ {
		storeMax(&a.ranges[i].promise, stamp)
	}
}

// NoteOwnBlanket says that blanket promises up to a stamp may stand for ballots that this owner has promised
// itself. Higher ones follow a copy of all owners' records, which has brought those of the ballots too.
func (a *Acceptor) NoteOwnBlanket(stamp uint64) { storeMax(&a.ownRangePromise, stamp) }

// OwnBlanket is the highest stamp that NoteOwnBlanket was told.
func (a *Acceptor) OwnBlanket() uint64 { return a.ownRangePromise.Load() }

// MayHaveMissed reports whether a ballot for which a blanket promise stands may have been promised before the record r came, and
// may replace it with an older value.
//
//  1. A write fails, and only owner A has its record.
//  2. B and C promise a higher ballot, and show the value before that write. The ballot's record reaches only B.
//  3. C gets A's record by repair. It crashes before or after that, and so forgets its promise.
//  4. A and C now agree, but a read must not return their record, since that of B wins when they meet.
//
// TestSimForgottenBallot stages this. No ballot has missed a record behind the horizon (rule:
// missed-record). A plain write at a low level has no order with ballots, and a seal of it would only put others at risk.
func (a *Acceptor) MayHaveMissed(token uint64, r *replica.Record, horizon uint64) bool {
	rangePromise := a.Blanket(token)
	switch {
	case rangePromise <= horizon, r.Dot.Stamp <= horizon, !defences.ReadBlankets:
		return false
	case Proposed(r):
		return !isRangePromiseObsolete(rangePromise, r, horizon)
	case !r.Causal && FinalityOf(r.Dot) == Low:
		return false
	}
	return !isRangePromiseObsolete(min(rangePromise, a.OwnBlanket()), r, horizon)
}

func storeMax(n *atomic.Uint64, to uint64) {
	for old := n.Load(); old < to && !n.CompareAndSwap(old, to); {
		old = n.Load()
	}
}

// Below reports whether all promises are below a stamp. It is all that a node without ballots pays.
func (a *Acceptor) Below(stamp uint64) bool {
	return a.size.Load() == 0 && a.maxRangePromise.Load() < stamp
}

// Vote must be called when a client's write with the dot d has become visible, not before: a ballot
// that is promised until then may not have seen it. It gives the promise that stands against the
// write, or 0. The key is not at hand by then, so those of other keys with the token count too.
func (a *Acceptor) Vote(token uint64, d vclock.Dot, now func() time.Time) (higher uint64) {
	if a.Below(d.Stamp) {
		return 0
	}
	r := &a.ranges[rangeIndex(token)]
	var decisions []prepareDecision
	if r.entries.Load() > 0 {
		e, mu := a.lockShard(token)
		for ; e != nil; e = e.next {
			higher = max(higher, e.ballot)
			if d.Strong() && e.ballot <= d.Stamp {
				decisions = append(decisions, a.endLeaseLocked(now(), e)...)
			}
		}
		mu.Unlock()
	}
	// The blanket promise is read last, since an entry may turn into it.
	higher = max(higher, r.promise.Load())
	if !d.Less(Dot(higher)) {
		higher = 0
	}
	deliverDecisions(decisions)
	return higher
}

// Leased gives a channel that is closed when no ballot holds a key any more, or nil if none does now.
// Other writes wait for it, or a stream of them would overtake every ballot.
func (a *Acceptor) Leased(token uint64, key []byte, now func() time.Time) <-chan struct{} {
	if a.size.Load() == 0 || a.ranges[rangeIndex(token)].entries.Load() == 0 {
		return nil
	}
	first, mu := a.lockShard(token)
	defer mu.Unlock()
	e := first.find(string(key))
	if e == nil || !now().Before(e.leasedUntil) {
		return nil
	}
	if e.leaseEnded == nil {
		e.leaseEnded = make(chan struct{})
		a.waiters.Add(1)
	}
	return e.leaseEnded
}

// Drops counts the times that promises were forgotten. It must be taken before a record is read, for Doubts.
func (a *Acceptor) Drops() uint64 { return a.forgetCount.Load() }

// Doubts are the reasons why an answer is not firm.
type Doubts struct {
	// Contested says that a ballot is open which has not seen the record, and may replace it with an
	// older value.
	Contested bool
	// Blanket says that such a ballot may have been promised and forgotten.
	Blanket bool
	// Missed says that such a ballot may not have seen the record. See MayHaveMissed.
	Missed bool
	// Lapsed says that a ballot is open which has seen the record, but no longer holds the key. Its call
	// may have failed, and have left a write at other owners that would appear later.
	Lapsed bool
	// Swept says that a promise was dropped during the read, which a newer record may have made obsolete.
	Swept bool
}

// Any reports whether the answer is not firm.
func (d Doubts) Any() bool { return d != Doubts{} }

// Doubts tells why the answer r, which was just read along with a horizon, is not firm.
func (a *Acceptor) Doubts(forgetCount, token uint64, key []byte, r *replica.Record, horizon uint64, now func() time.Time) (d Doubts) {
	if a.Below(horizon + 1) {
		return Doubts{Swept: forgetCount != a.forgetCount.Load()}
	}
	if a.ranges[rangeIndex(token)].entries.Load() > 0 {
		first, mu := a.lockShard(token)
		if e := first.find(string(key)); e != nil && !isPromiseObsolete(e.ballot, r, horizon) {
			d.Contested = !e.allBallotsHaveSeen(r, horizon)
			// A ballot that has followed a lapsed one may end without a record, so its lease says nothing of that one.
			held := now().Before(e.leasedUntil) && isPromiseObsolete(e.prevBallot, r, horizon)
			d.Lapsed = !d.Contested && !held && defences.Lapsed
		}
		mu.Unlock()
	}
	d.Blanket = !isRangePromiseObsolete(a.Blanket(token), r, horizon)
	d.Missed = d.Blanket && a.MayHaveMissed(token, r, horizon)
	d.Swept = forgetCount != a.forgetCount.Load()
	return d
}

// Contests reports whether a ballot above d is promised for a key with the token. Blanket promises do not count.
func (a *Acceptor) Contests(token uint64, d vclock.Dot) bool {
	if a.size.Load() == 0 || a.ranges[rangeIndex(token)].entries.Load() == 0 {
		return false
	}
	e, mu := a.lockShard(token)
	defer mu.Unlock()
	for e != nil && !d.Less(Dot(e.ballot)) {
		e = e.next
	}
	return e != nil
}

// Held reports whether the key is promised to a ballot whose record or release has yet to come.
func (a *Acceptor) Held(token uint64, key string) bool {
	if a.ranges[rangeIndex(token)].entries.Load() == 0 {
		return false
	}
	first, mu := a.lockShard(token)
	defer mu.Unlock()
	e := first.find(key)
	return e != nil && !e.leasedUntil.IsZero()
}

// Size is the number of keys with a promise, and of prepares that wait.
func (a *Acceptor) Size() int { return int(a.size.Load()) }

// Waiting reports whether anybody waits for the end of a lease. EndLeases must then be called soon.
func (a *Acceptor) Waiting() bool { return a.waiters.Load() > 0 }

// forEachEntry calls visit for every entry, with the lock of its shard.
func (a *Acceptor) forEachEntry(visit func(token uint64, e *promiseEntry)) {
	for i := range a.shards {
		s := &a.shards[i]
		s.Lock()
		for token, e := range s.entries {
			for ; e != nil; e = e.next {
				visit(token, e)
			}
		}
		s.Unlock()
	}
}

// EndLeases ends the leases whose time is over, as those of dead proposers.
func (a *Acceptor) EndLeases(now time.Time) {
	a.EndLeasesEarly(now, func(uint64) bool { return false })
}

// EndLeasesEarly is EndLeases, and also ends the leases that wait in vain for a record. Their promises stay.
func (a *Acceptor) EndLeasesEarly(now time.Time, endsEarly func(token uint64) bool) {
	var decisions []prepareDecision
	a.forEachEntry(func(token uint64, e *promiseEntry) {
		if e.leasedUntil.IsZero() {
			return
		}
		if !now.Before(e.leasedUntil) || endsEarly(token) {
			decisions = append(decisions, a.endLeaseLocked(now, e)...)
		}
	})
	slices.SortStableFunc(decisions, func(x, y prepareDecision) int { // so that a simulation can be replayed
		return cmp.Or(cmp.Compare(x.Token, y.Token), cmp.Compare(x.Ballot, y.Ballot))
	})
	deliverDecisions(decisions)
}

// A Promise is the entry of a key at one moment.
type Promise struct {
	Key           string
	Token, Ballot uint64
}

// Promises gives all entries, in the order of their tokens.
func (a *Acceptor) Promises() []Promise {
	all := make([]Promise, 0, a.Size())
	a.forEachEntry(func(token uint64, e *promiseEntry) { all = append(all, Promise{e.key, token, e.ballot}) })
	slices.SortFunc(all, func(p, q Promise) int { return cmp.Compare(p.Token, q.Token) })
	return all
}

// Answered gives the entries with a promise above a stamp for which the record has been read.
func (a *Acceptor) Answered(above uint64) (all []Promise) {
	a.forEachEntry(func(token uint64, e *promiseEntry) {
		if e.prevBallot > above || (e.ballot > above && !e.readPending) {
			all = append(all, Promise{e.key, token, e.ballot})
		}
	})
	return all
}

// Obsolete reports whether the key's record, or the horizon of before it was read, makes the promise obsolete.
func (p Promise) Obsolete(r *replica.Record, horizon uint64) bool {
	return isPromiseObsolete(p.Ballot, r, horizon)
}

// Forget drops promises that are obsolete, or that a blanket promise stands for, unless they have changed. All
// writes that were visible when they were found obsolete must have had their Vote: from now on only
// the record speaks against a lower write, and only against one that comes after it.
func (a *Acceptor) Forget(now time.Time, promises []Promise) {
	a.forgetCount.Add(1)
	for _, p := range promises {
		first, mu := a.lockShard(p.Token)
		e := first.find(p.Key)
		if e != nil && e.ballot == p.Ballot && len(e.waiting) == 0 {
			storeMax(&a.ranges[rangeIndex(p.Token)].maxForgotten, e.ballot)
			a.endLeaseLocked(now, e)
			a.removeLocked(first, p.Token, e)
			if invariants.Enabled && a.Blanket(p.Token) < p.Ballot { // The promise is obsolete.
				a.dropGhostPromisesLocked(p.Token, func(told ghostPromise, _ uint64) bool { return told.key == p.Key })
			}
		}
		mu.Unlock()
	}
}

func (a *Acceptor) removeLocked(first *promiseEntry, token uint64, e *promiseEntry) {
	entries := a.shards[token>>(64-lockBits)].entries
	switch {
	case first != e:
		for first.next != e {
			first = first.next
		}
		first.next = e.next
	case e.next != nil:
		entries[token] = e.next
	default:
		delete(entries, token)
	}
	a.ranges[rangeIndex(token)].entries.Add(-1)
	a.size.Add(-1)
}

// Highest is the highest promise that is known, open or not.
func (a *Acceptor) Highest() (stamp uint64) {
	a.forEachEntry(func(_ uint64, e *promiseEntry) { stamp = max(stamp, e.ballot) })
	return max(stamp, a.maxRangePromise.Load())
}
