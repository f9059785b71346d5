package typed

import (
	"sync/atomic"
	"time"
)

// minSuspension is the shortest suspension of the machine that a clock detects. A smaller difference between the
// wall clock and the monotonic clock may be just a delay between reading the two.
const minSuspension = time.Second

// A clock measures the time since its creation, including time during which the machine was suspended. It detects a
// suspension because the monotonic clock stops while the wall clock keeps running.
//
// Setting the wall clock forward is mistaken for a suspension. A Mirror then reports its data as staler than it is,
// until the next heartbeat of its watch.
type clock struct {
	// read returns the elapsed time according to the monotonic clock and to the wall clock.
	read  func() (awake, wall time.Duration)
	state atomic.Pointer[machineSleepHistory]
}

// machineSleepHistory is an immutable summary of the machine suspensions that a clock has detected.
type machineSleepHistory struct {
	// wallOffset is how far the wall clock is ahead of the monotonic clock.
	wallOffset time.Duration
	total      time.Duration
	// lastWake is the monotonic time at which the last suspension was detected, or 0 if there was none.
	lastWake time.Duration
}

func newClock(began time.Time) *clock {
	c := &clock{read: func() (monotonic, wall time.Duration) {
		now := time.Now()
		return now.Sub(began), time.Duration(now.UnixNano() - began.UnixNano())
	}}
	c.state.Store(&machineSleepHistory{})
	return c
}

func (c *clock) now() time.Duration {
	monotonic, s := c.readAndDetectSuspension()
	return monotonic + s.total
}

// fromMonotonic converts a past reading of the monotonic clock to this clock's time. ok is false if the machine may
// have been suspended since that reading.
func (c *clock) fromMonotonic(monotonic time.Duration) (timeIncludingSleep time.Duration, ok bool) {
	_, s := c.readAndDetectSuspension()
	return monotonic + s.total, s.lastWake == 0 || monotonic >= s.lastWake
}

// readAndDetectSuspension reads the monotonic clock, which stops while the machine sleeps. If the wall clock has
// jumped ahead of it, the difference is recorded as time asleep.
func (c *clock) readAndDetectSuspension() (monotonic time.Duration, s *machineSleepHistory) {
	for {
		last := c.state.Load()
		monotonic, wall := c.read()
		jump := wall - monotonic - last.wallOffset
		if jump.Abs() < minSuspension {
			return monotonic, last
		}
		next := &machineSleepHistory{wallOffset: wall - monotonic, total: last.total, lastWake: last.lastWake}
		if jump > 0 {
			next.total = last.total + jump
			next.lastWake = monotonic
		}
		if c.state.CompareAndSwap(last, next) {
			return monotonic, next
		}
	}
}
