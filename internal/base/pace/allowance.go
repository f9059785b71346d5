package pace

import (
	"sync/atomic"
	"time"
)

const (
	// lastStep has 64 times the usual time, in which 10 s are enough for the largest record at 100 kbit/s.
	lastStep Step = 6
	// A step is quick if it has taken this part of its time, as a divisor. With twice the size and half the
	// time it would then have taken half of that.
	quickStepDivisor = 8
)

// An Allowance says how much the steps of a transfer may move at once, and for how long. A step that runs out of
// time is tried again with half the size and twice the time. It needs both: messages share a thin link, so that none
// of a window may arrive although each alone would, and a single record cannot be cut. Quick steps undo that.
//
// The zero Allowance gives the usual size and time. It is safe for concurrent use.
type Allowance struct{ step atomic.Int32 }

// A Step is the size and the time of one try. It counts how often the size was halved and the time doubled.
type Step int32

// Next gives the step to begin now.
func (a *Allowance) Next() Step { return Step(a.step.Load()) }

// After gives the step with which to repeat one that has run out of time. It has more time than that one,
// whatever the quick steps of others have undone meanwhile, unless that was the last.
func (a *Allowance) After(s Step) Step { return max(min(s+1, lastStep), a.Next()) }

// TimedOut notes that a step has run out of time. Steps that were on their way together count as one.
func (a *Allowance) TimedOut(s Step) {
	for {
		present := a.Next()
		raised := a.step.CompareAndSwap(int32(present), int32(max(present, min(s+1, lastStep))))
		if raised {
			return
		}
	}
}

// Answered notes that a step has made progress, and how long it took. usual is as for Step.Time.
func (a *Allowance) Answered(s Step, took, baseTimeout time.Duration) {
	if s > 0 && took <= s.Time(baseTimeout)/quickStepDivisor {
		a.step.CompareAndSwap(int32(s), int32(s-1))
	}
}

// IsLast reports whether no step has more time.
func (s Step) IsLast() bool { return s == lastStep }

// Time is how long the step may take, if one usually may take so long.
func (s Step) Time(baseTimeout time.Duration) time.Duration { return baseTimeout << s }

// Shape narrows a window of messages of a size: first down to one message, and then that message down to least.
func (s Step) Shape(window, size, minSize int) (int, int) {
	for range s {
		if window > 1 {
			window /= 2
		} else {
			size = max(size/2, min(size, minSize))
		}
	}
	return window, size
}
