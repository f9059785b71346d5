package activity

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/ring"
)

// MinWait is the shortest wait that is worth recording. Waits that are closer together than this count as one.
const MinWait = SlowAfter / 10

// A Cause is something that a call can wait for.
type Cause struct {
	stage, member string
	// isLease is set if an owner held a write back. The owners' late answers are then no fault of theirs.
	isLease bool
}

// These are the causes that involve no other member.
var (
	LocalDisk  = Cause{stage: "the local disk"}
	Function   = Cause{stage: "the caller's function"}
	OtherCalls = Cause{stage: "other calls on the key"}
	// Lease is a write's wait at an owner for another call's Paxos ballot.
	Lease = Cause{stage: OtherCalls.stage, isLease: true}
)

// Member returns the cause of a wait for another member's answer.
func Member(awaitedMemberID string) Cause { return Cause{stage: "member ", member: awaitedMemberID} }

// Promise returns the cause of a wait for a member's Paxos promise. The reply does not say whether the member was
// slow or had promised the key to another call.
func Promise(awaitedAcceptorID string) Cause {
	return Cause{stage: "other calls on the key, or member ", member: awaitedAcceptorID}
}

func (c Cause) String() string { return c.stage + c.member }

// Waits remembers the latest long waits by key, so that a call which turns out slow can look up the reason. Calls
// therefore carry no trace, and work that another goroutine did for several calls counts for each of them. The zero
// value is ready to use.
type Waits struct {
	shards [shards]struct {
		sync.Mutex
		waits [2 * shardEntries]recordedWait
	}
}

type recordedWait struct {
	token    uint64
	cause    Cause
	from, to time.Time
}

// NoteIfLong records that a call on key has waited since the given time, if that is at least MinWait ago.
func (w *Waits) NoteIfLong(key string, cause Cause, waitStart time.Time) {
	if run.Since(waitStart) >= MinWait {
		w.Note(key, cause, waitStart)
	}
}

// Note records a wait of any length. It is for retries, whose short waits add up.
func (w *Waits) Note(key string, cause Cause, waitStart time.Time) {
	token := ring.Token(key)
	s := &w.shards[token%shards]
	s.Lock()
	defer s.Unlock()
	oldest := &s.waits[0]
	for i := range s.waits {
		old := &s.waits[i]
		if old.token == token && old.cause == cause && waitStart.Sub(old.to) < MinWait {
			old.from = run.Earlier(old.from, waitStart)
			old.to = run.Now()
			return
		}
		if old.to.Before(oldest.to) {
			oldest = old
		}
	}
	*oldest = recordedWait{token, cause, waitStart, run.Now()}
}

// A Delay is the time that a call has spent on one cause.
type Delay struct {
	Cause Cause
	Took  time.Duration
}

// Since returns the parts of the waits on key that lie after the given time.
func (w *Waits) Since(key string, callStart time.Time) (delays []Delay) {
	token := ring.Token(key)
	s := &w.shards[token%shards]
	s.Lock()
	defer s.Unlock()
	for i := range s.waits {
		if old := &s.waits[i]; old.token == token && old.to.After(callStart) {
			delays = append(delays, Delay{old.cause, min(old.to.Sub(old.from), old.to.Sub(callStart))})
		}
	}
	return delays
}

// MainCauses names the causes that explain a considerable part of a call's duration, longest first.
func MainCauses(callDuration time.Duration, delays []Delay) (names []string) {
	var sums []Delay
	for _, d := range delays {
		// The caller's function and leases make others wait too, so further delays on the key are their effects.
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
	for _, sum := range sums {
		if sum.Took > callDuration/5 {
			names = append(names, sum.Cause.String())
		}
	}
	return names
}
