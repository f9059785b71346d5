package typed

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// leastSleep is the shortest sleep that a clock notices. Less may be a pause between reading the two clocks.
const leastSleep = time.Second

// A clock tells the time since it was started, with that for which the machine has slept. The monotonic
// clock stands still then, and the wall clock does not. A wall clock that is set ahead looks the same, and
// makes a mirror seem older than it is until its next proof.
type clock struct {
	// read gives the time since the start by the monotonic clock and by the wall clock.
	read  func() (awake, wall time.Duration)
	state atomic.Pointer[sleeps]
}

// sleeps are what a clock has noticed. They are immutable.
type sleeps struct {
	lead  time.Duration // of the wall clock over the monotonic one
	total time.Duration
	woke  time.Duration // when the last one was noticed, by the monotonic clock; 0 if there was none
}

func newClock(began time.Time) *clock {
	c := &clock{read: func() (awake, wall time.Duration) {
		now := run.Now()
		return now.Sub(began), time.Duration(now.UnixNano() - began.UnixNano())
	}}
	c.state.Store(&sleeps{})
	return c
}

func (c *clock) now() time.Duration {
	awake, s := c.look()
	return awake + s.total
}

// at converts a past reading of the monotonic clock. It is not ok if the machine may have slept since.
func (c *clock) at(awake time.Duration) (t time.Duration, ok bool) {
	_, s := c.look()
	return awake + s.total, s.woke == 0 || awake >= s.woke
}

// look reads the monotonic clock, and notes whether the wall clock has jumped.
func (c *clock) look() (awake time.Duration, s *sleeps) {
	for {
		last := c.state.Load()
		awake, wall := c.read()
		jump := wall - awake - last.lead
		if jump.Abs() < leastSleep {
			return awake, last
		}
		next := &sleeps{lead: wall - awake, total: last.total, woke: last.woke}
		if jump > 0 {
			next.total = last.total + jump
			next.woke = awake
		}
		if c.state.CompareAndSwap(last, next) {
			return awake, next
		}
	}
}
