package activity

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/ring"
)

// MinWait is the shortest wait that is worth recording. Two waits with the same key and cause are merged if the gap
// between them is shorter than MinWait.
const MinWait = SlowAfter / 10

// A WaitCause is something that a call can wait for.
type WaitCause struct {
	stage, member string
	// isLease is set if a replica delayed a write on purpose, to let another call's Paxos ballot finish.
	// MainDelayCauses uses it to blame contention on the key rather than a slow replica.
	isLease bool
}

// These are the causes of delay that do not name a particular member.
var (
	LocalDisk  = WaitCause{stage: "the local disk"}
	Function   = WaitCause{stage: "the caller's function"}
	OtherCalls = WaitCause{stage: "other calls on the key"}
	AllOwners  = WaitCause{stage: "all owners at once (shared disk or busy CPU)"}
	AllKeys    = WaitCause{stage: "reading all keys of the store"}
	WholeGroup = WaitCause{stage: "reading the group"}
	// Lease means that a replica delayed a write to let another call's Paxos ballot finish.
	Lease = WaitCause{stage: OtherCalls.stage, isLease: true}
)

// WaitingForMember returns the WaitCause to record when a call has waited for another member's reply.
func WaitingForMember(awaitedMemberID string) WaitCause {
	return WaitCause{stage: "member ", member: awaitedMemberID}
}

// WaitingForCoordinator returns the WaitCause to record when a call has waited for the member to which it was
// forwarded. That member is not necessarily slow: it may have waited for something else, which its own report
// shows.
func WaitingForCoordinator(memberID string) WaitCause {
	return WaitCause{stage: "its coordinator, member ", member: memberID}
}

// WaitingForPaxosPromise returns the WaitCause to record when a call has waited for a Paxos promise. Its text names
// two possible reasons, a slow acceptor and contention on the key, because the proposer cannot tell them apart.
func WaitingForPaxosPromise(awaitedAcceptorID string) WaitCause {
	return WaitCause{stage: "other calls on the key, or member ", member: awaitedAcceptorID}
}

func (c WaitCause) String() string { return c.stage + c.member }

// WaitLog records recent long waits by key, so that a slow call can look up afterwards what delayed it. This avoids
// tracing every call, and also captures waits in goroutines that are shared by several calls. The zero value is
// ready to use.
type WaitLog struct {
	shards [shards]struct {
		sync.Mutex
		waits [2 * shardEntries]recordedWait
	}
}

type recordedWait struct {
	token    uint64
	cause    WaitCause
	from, to time.Time
}

// RecordIfLong is like Record, but ignores waits shorter than MinWait.
func (w *WaitLog) RecordIfLong(key string, cause WaitCause, waitStart time.Time) {
	if time.Since(waitStart) >= MinWait {
		w.Record(key, cause, waitStart)
	}
}

// Record records a wait on key that has just ended, however short it was. Use it for retries, whose short waits add
// up.
func (w *WaitLog) Record(key string, cause WaitCause, waitStart time.Time) {
	token := ring.Token(key)
	s := &w.shards[token%shards]
	s.Lock()
	defer s.Unlock()
	oldest := &s.waits[0]
	for i := range s.waits {
		old := &s.waits[i]
		if old.token == token && old.cause == cause && waitStart.Sub(old.to) < MinWait {
			old.from = run.Earlier(old.from, waitStart)
			old.to = time.Now()
			return
		}
		if old.to.Before(oldest.to) {
			oldest = old
		}
	}
	*oldest = recordedWait{token, cause, waitStart, time.Now()}
}

// A Delay says what a call has waited for, and for how long.
type Delay struct {
	Cause WaitCause
	Took  time.Duration
}

// DelaysSince returns the recorded waits on key, counting only the time after callStart.
func (w *WaitLog) DelaysSince(key string, callStart time.Time) (delays []Delay) {
	token := ring.Token(key)
	s := &w.shards[token%shards]
	// Copy the waits, so that the loop below allocates without holding the lock. An allocation can block on the
	// garbage collector, which on an overloaded node would make many calls queue for the lock.
	s.Lock()
	waits := s.waits
	s.Unlock()
	for i := range waits {
		if old := &waits[i]; old.token == token && old.to.After(callStart) {
			delays = append(delays, Delay{old.cause, min(old.to.Sub(old.from), old.to.Sub(callStart))})
		}
	}
	return delays
}

// MainDelayCauses returns the names of the causes that each account for more than a fifth of a call's duration, longest
// first.
func MainDelayCauses(callDuration time.Duration, delays []Delay) (names []string) {
	var sums []Delay
	for _, d := range delays {
		// If an Update callback or another Paxos ballot took over two thirds of the call's time, report it as the
		// only cause. It blocked the key, so the other waits recorded for that key are side effects.
		if (d.Cause == Function || d.Cause == Lease) && d.Took > callDuration*2/3 {
			return []string{d.Cause.String()}
		}
		d.Cause.isLease = false
		if i := slices.IndexFunc(sums, func(sum Delay) bool { return sum.Cause == d.Cause }); i >= 0 {
			sums[i].Took += d.Took
		} else {
			sums = append(sums, d)
		}
	}
	slices.SortStableFunc(sums, func(a, b Delay) int { return cmp.Compare(b.Took, a.Took) })
	sums = slices.DeleteFunc(sums, func(sum Delay) bool { return sum.Took <= callDuration/5 })
	for _, sum := range sums {
		// A wait for a Paxos promise is ambiguous: the key may be contended, or the member slow. Omit this cause if
		// another cause in the result already blames the same member.
		member := sum.Cause.member
		isSlowMember := slices.ContainsFunc(sums, func(other Delay) bool { return other.Cause == WaitingForMember(member) })
		if sum.Cause != WaitingForPaxosPromise(member) || !isSlowMember {
			names = append(names, sum.Cause.String())
		}
	}
	return names
}
