package typed

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// minSuspension is the shortest sleep that a clock notices. Less may be a pause between reading the two clocks.
const minSuspension = time.Second

// A clock tells the time since it was started, with that for which the machine has slept. The monotonic
// clock stands still then, and the wall clock does not. A wall clock that is set ahead looks the same, and
// makes a mirror seem older than it is until its next proof.
type clock struct {
	// read gives the time since the start by the monotonic clock and by the wall clock.
	read  func() (awake, wall time.Duration)
	state atomic.Pointer[suspensions]
}

// suspensions are what a clock has noticed. They are immutable.
type suspensions struct {
	wallOffset time.Duration // of the wall clock over the monotonic one
	total      time.Duration
	lastWake   time.Duration // when the last one was noticed, by the monotonic clock; 0 if there was none
}

func newClock(began time.Time) *clock {
	c := &clock{read: func() (awake, wall time.Duration) {
		now := run.Now()
		return now.Sub(began), time.Duration(now.UnixNano() - began.UnixNano())
	}}
	c.state.Store(&suspensions{})
	return c
}

func (c *clock) now() time.Duration {
	awake, s := c.readAndDetectSuspension()
	return awake + s.total
}

// fromMonotonic converts a past reading of the monotonic clock. It is not ok if the machine may have slept since.
func (c *clock) fromMonotonic(awake time.Duration) (t time.Duration, ok bool) {
	_, s := c.readAndDetectSuspension()
	return awake + s.total, s.lastWake == 0 || awake >= s.lastWake
}

// readAndDetectSuspension reads the monotonic clock, and notes whether the wall clock has jumped.
func (c *clock) readAndDetectSuspension() (awake time.Duration, s *suspensions) {
	for {
		last := c.state.Load()
		awake, wall := c.read()
		jump := wall - awake - last.wallOffset
		if jump.Abs() < minSuspension {
			return awake, last
		}
		next := &suspensions{wallOffset: wall - awake, total: last.total, lastWake: last.lastWake}
		if jump > 0 {
			next.total = last.total + jump
			next.lastWake = awake
		}
		if c.state.CompareAndSwap(last, next) {
			return awake, next
		}
	}
}
