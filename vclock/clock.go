package vclock

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"
)

var (
	// ErrFuture is matched by every FutureError.
	ErrFuture = errors.New("vclock: stamp too far ahead of the local clock")

	// ErrCeiling is returned when the next timestamp would exceed the clock's upper bound. Persist a higher bound,
	// call SetCeiling and retry.
	ErrCeiling = errors.New("vclock: the next stamp is above the ceiling: persist a higher ceiling, set it and retry")
)

// A FutureError is returned for a timestamp that is ahead of the local clock by more than the allowed clock skew.
// One of the two nodes' clocks is wrong.
type FutureError struct {
	Stamp     time.Time     // time of the rejected timestamp
	Now       time.Time     // local time
	MaxOffset time.Duration // maximum allowed clock skew
}

func (e *FutureError) Error() string {
	return fmt.Sprintf("vclock: stamp of %s is %s ahead of the local clock %s, the limit is %s: check the clocks of both nodes",
		e.Stamp.UTC().Format(time.RFC3339Nano), e.Stamp.Sub(e.Now), e.Now.UTC().Format(time.RFC3339Nano), e.MaxOffset)
}

// Is reports whether target is ErrFuture.
func (e *FutureError) Is(target error) bool { return target == ErrFuture }

// A Clock is a hybrid logical clock (Kulkarni et al. 2014, figure 5), with both parts packed into one word. Its
// timestamps follow the wall clock while it advances, and count up from the last timestamp while it stands still or
// runs backwards. After the 65,536 timestamps of a millisecond, the counter carries into the next millisecond.
//
// A Clock is safe for concurrent use. Its methods take no locks, and allocate only to return a FutureError.
type Clock struct {
	now       func() time.Time
	maxOffset time.Duration
	ceiling   atomic.Uint64
	last      atomic.Uint64 // Invariant: never decreases.
}

// NewClock returns a clock that reads the wall time by calling now. It rejects timestamps more than maxOffset ahead
// of that time.
//
// The clock issues only timestamps above startAbove. After a restart, pass the last bound that was given to
// SetCeiling. The new clock has no upper bound until SetCeiling is called again.
func NewClock(now func() time.Time, maxOffset time.Duration, startAbove uint64) *Clock {
	c := &Clock{now: now, maxOffset: maxOffset}
	c.ceiling.Store(math.MaxUint64)
	c.last.Store(startAbove)
	return c
}

// Next returns a timestamp greater than its argument and than every timestamp issued or observed so far. It returns
// a FutureError if the argument would advance the clock beyond the allowed clock skew, and ErrCeiling if the result
// would exceed the bound set by SetCeiling. On error, the clock is unchanged.
func (c *Clock) Next(above uint64) (uint64, error) {
	now := c.now()
	if above > c.last.Load() {
		if err := c.checkSkew(above, now); err != nil {
			return 0, err
		}
	}
	for {
		last := c.last.Load()
		prev := max(last, above)
		ceiling := c.ceiling.Load()
		if prev >= ceiling {
			// This check also keeps prev+1 from overflowing.
			return 0, ErrCeiling
		}
		next := max(NewStamp(now), prev+1)
		if next > ceiling {
			return 0, ErrCeiling
		}
		if c.last.CompareAndSwap(last, next) {
			return next, nil
		}
	}
}

// Observe records a timestamp from another clock, so that Next returns greater timestamps from now on. If the
// timestamp is too far ahead, Observe returns a FutureError and changes nothing.
func (c *Clock) Observe(stamp uint64) error {
	last := c.last.Load()
	if stamp <= last {
		return nil
	}
	if err := c.checkSkew(stamp, c.now()); err != nil {
		return err
	}
	c.Adopt(stamp)
	return nil
}

// Adopt is like Observe, but trusts the timestamp and never rejects it.
func (c *Clock) Adopt(trustedStamp uint64) {
	last := c.last.Load()
	for trustedStamp > last && !c.last.CompareAndSwap(last, trustedStamp) {
		last = c.last.Load()
	}
}

// SetCeiling sets an upper bound on the timestamps that Next returns. The caller must persist the bound first and
// start from it after a restart, so that the clock never runs backwards. A few seconds above Now is a good value.
func (c *Clock) SetCeiling(maxStamp uint64) { c.ceiling.Store(maxStamp) }

// Now returns the current timestamp, for use in messages. Unlike the result of Next, it is not unique and is not
// limited by SetCeiling. Now does not advance the clock, so a brief forward jump of the wall clock has no lasting
// effect.
func (c *Clock) Now() uint64 { return max(NewStamp(c.now()), c.last.Load()) }

// Last returns the highest timestamp issued or observed.
func (c *Clock) Last() (highestStamp uint64) { return c.last.Load() }

// checkSkew returns a FutureError if stamp is more than maxOffset ahead of now. It compares whole milliseconds.
func (c *Clock) checkSkew(stamp uint64, now time.Time) error {
	if stamp>>counterBits <= NewStamp(now.Add(c.maxOffset))>>counterBits {
		return nil
	}
	return &FutureError{Stamp: StampTime(stamp), Now: now, MaxOffset: c.maxOffset}
}
