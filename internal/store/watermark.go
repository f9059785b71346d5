package store

import (
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// An ExpiryWatermark is the latest TTL deadline that is known to have passed on some member's clock. While the
// local clock is behind the watermark, expiry is evaluated at the watermark, so that a value that one node reported
// as expired does not reappear on another (rule: read-expiry).
//
// The watermark is kept only in memory, and only until every clock has passed it.
type ExpiryWatermark struct {
	life    *run.Lifecycle
	current atomic.Pointer[expiredTTLDeadline]
	lost    atomic.Pointer[ttlDeadlinesNearRestart]
}

// An expiredTTLDeadline is a TTL deadline that has passed on some member's clock, and how long to remember it.
type expiredTTLDeadline struct {
	millis    int64     // the deadline, in Unix milliseconds
	keepUntil time.Time // when every clock will have passed the deadline, in monotonic time
}

// ttlDeadlinesNearRestart identifies the values whose TTL ends within MaxClockOffset of this node's restart. Before the
// restart, the node may have reported such a value as expired because a peer's clock was ahead of its own. After
// the restart, the value could look live again by the local clock.
type ttlDeadlinesNearRestart struct {
	minDeadline, maxDeadline int64     // in Unix milliseconds
	maxStamp                 uint64    // upper bound on the timestamps of writes made before this node restarted
	keepUntil                time.Time // when the local clock will have passed maxDeadline, in monotonic time
}

// Load returns the latest TTL deadline known to have passed on any member, in Unix milliseconds, or 0 if none is
// remembered.
func (w *ExpiryWatermark) Load() (deadlineMillis int64) {
	if w.current.Load() == nil {
		return 0
	}
	return w.loadOrClearIfObsolete()
}

// loadOrClearIfObsolete returns the latest TTL deadline known to have passed on any member. Once every clock has
// passed that deadline, it forgets the deadline and returns 0.
func (w *ExpiryWatermark) loadOrClearIfObsolete() (deadlineMillis int64) {
	for current := w.current.Load(); current != nil; current = w.current.Load() {
		if time.Since(current.keepUntil) <= 0 {
			return current.millis
		}
		w.current.CompareAndSwap(current, nil)
	}
	return 0
}

// Raise records that a TTL deadline, in Unix milliseconds, has passed on some member's clock. It returns false and
// does nothing if the deadline is so far ahead of the local time that the member's clock must be wrong.
func (w *ExpiryWatermark) Raise(deadlineMillis int64, now time.Time) (accepted bool) {
	spread := 2 * w.life.MaxClockOffset // One clock may be fast and another slow by the maximum offset.
	if deadlineMillis > now.Add(spread).UnixMilli() {
		return false
	}
	if deadlineMillis < now.Add(-spread).UnixMilli() {
		return true
	}
	for {
		current := w.current.Load()
		if current != nil && current.millis >= deadlineMillis && time.Since(current.keepUntil) <= 0 {
			return true
		}
		raised := w.current.CompareAndSwap(current, &expiredTTLDeadline{deadlineMillis, time.Now().Add(spread)})
		if raised {
			return true
		}
	}
}

// recordRestart starts the short period after a restart in which expired values may look live again, because the
// watermark was kept only in memory. ago is the time since the restart. maxStamp is an upper bound on the
// timestamps that the previous process saw.
func (w *ExpiryWatermark) recordRestart(ago time.Duration, maxStamp uint64) {
	began := w.life.Clock().Add(-ago)
	offset := w.life.MaxClockOffset
	w.lost.Store(&ttlDeadlinesNearRestart{
		minDeadline: began.Add(-offset).UnixMilli(),
		maxDeadline: began.Add(offset).UnixMilli(),
		maxStamp:    maxStamp,
		keepUntil:   time.Now().Add(offset - ago),
	})
}

// MayHaveBeenLostInRestart reports whether the node restarted so recently that it may have forgotten which TTLs
// have expired on peers with faster clocks. The local clock catches up within MaxClockOffset.
func (w *ExpiryWatermark) MayHaveBeenLostInRestart() bool {
	lost := w.lost.Load()
	return lost != nil && time.Since(lost.keepUntil) <= 0
}

// MayHaveForgottenExpiryOf reports whether a restart may have made an expired value in r look live again. A node
// expires a value early if a member with a faster clock has done so, but remembers that only in memory. The risk
// ends MaxClockOffset after the restart.
func (w *ExpiryWatermark) MayHaveForgottenExpiryOf(r *replica.Record) bool {
	return w.lost.Load() != nil && w.mayHaveExpiredBeforeRestart(r)
}

// mayHaveExpiredBeforeRestart reports whether this node may have treated a value in r as expired before its recent
// restart. It considers only values whose TTL ends within MaxClockOffset of the restart.
func (w *ExpiryWatermark) mayHaveExpiredBeforeRestart(r *replica.Record) bool {
	lost := w.lost.Load()
	if lost == nil || time.Since(lost.keepUntil) > 0 {
		w.lost.Store(nil)
		return false
	}
	covered := max(lost.minDeadline, w.Load())
	// A decoding error can be ignored here. It is reported when the value itself is read.
	set, _ := r.Set()
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool {
		return covered < s.Deadline && s.Deadline <= lost.maxDeadline && paxos.ToClientSibling(s).Dot.Stamp <= lost.maxStamp
	})
}
