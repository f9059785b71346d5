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

// A Watermark is the latest deadline of a value that this node knows to have passed by some member's clock. The node
// judges expiry by the watermark while its own clock is behind it (rule: read-expiry).
//
// The watermark is kept only in memory, and only until every clock has passed it.
type Watermark struct {
	life    *run.Lifecycle
	current atomic.Pointer[passedDeadline]
	lost    atomic.Pointer[lostWatermark]
}

// A passedDeadline is one value of a Watermark.
type passedDeadline struct {
	millis    int64     // in Unix milliseconds
	keepUntil time.Time // by run.Now
}

// A lostWatermark describes the values that the watermark of the node's previous process may have covered.
type lostWatermark struct {
	minDeadline, maxDeadline int64     // in Unix milliseconds
	maxStamp                 uint64    // Values with a higher stamp were written after the restart.
	keepUntil                time.Time // by run.Now
}

// Load returns the watermark in Unix milliseconds, or 0 if there is none.
func (w *Watermark) Load() int64 {
	if w.current.Load() == nil {
		return 0
	}
	return w.loadOrClear()
}

// loadOrClear is the slow path of Load. It clears a watermark that every clock has passed.
func (w *Watermark) loadOrClear() int64 {
	for current := w.current.Load(); current != nil; current = w.current.Load() {
		if run.Since(current.keepUntil) <= 0 {
			return current.millis
		}
		w.current.CompareAndSwap(current, nil)
	}
	return 0
}

// Raise records that a deadline, in Unix milliseconds, has passed. now is this node's time. Raise reports false, and
// does nothing, if the deadline is so far ahead that only a wrong clock can have passed it.
func (w *Watermark) Raise(deadline int64, now time.Time) bool {
	spread := 2 * w.life.MaxClockOffset // Two clocks may be on opposite sides of the majority.
	if deadline > now.Add(spread).UnixMilli() {
		return false
	}
	if deadline < now.Add(-spread).UnixMilli() {
		return true
	}
	for {
		current := w.current.Load()
		if current != nil && current.millis >= deadline && run.Since(current.keepUntil) <= 0 {
			return true
		}
		raised := w.current.CompareAndSwap(current, &passedDeadline{deadline, run.Now().Add(spread)})
		if raised {
			return true
		}
	}
}

// noteRestart records that this process began the given time ago, and that the previous one has seen no stamp above
// maxStamp.
func (w *Watermark) noteRestart(ago time.Duration, maxStamp uint64) {
	began := w.life.Clock().Add(-ago)
	offset := w.life.MaxClockOffset
	w.lost.Store(&lostWatermark{
		minDeadline: began.Add(-offset).UnixMilli(),
		maxDeadline: began.Add(offset).UnixMilli(),
		maxStamp:    maxStamp,
		keepUntil:   run.Now().Add(offset - ago),
	})
}

// MayBeLost reports whether the node has restarted so recently that some clock may still be behind the watermark of
// its previous process.
func (w *Watermark) MayBeLost() bool {
	lost := w.lost.Load()
	return lost != nil && run.Since(lost.keepUntil) <= 0
}

// MayHaveForgotten reports whether the node's previous process may have confirmed the expiry of a value in r that the
// present watermark does not cover. That is possible only for MaxClockOffset after a restart.
func (w *Watermark) MayHaveForgotten(r *replica.Record) bool {
	return w.lost.Load() != nil && w.lostWatermarkMayCover(r)
}

// lostWatermarkMayCover is the slow path of MayHaveForgotten.
func (w *Watermark) lostWatermarkMayCover(r *replica.Record) bool {
	lost := w.lost.Load()
	if lost == nil || run.Since(lost.keepUntil) > 0 {
		w.lost.Store(nil)
		return false
	}
	covered := max(lost.minDeadline, w.Load())
	set, _ := r.Set() // The reader reports a damaged record.
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool {
		return covered < s.Deadline && s.Deadline <= lost.maxDeadline && paxos.Shown(s).Dot.Stamp <= lost.maxStamp
	})
}
