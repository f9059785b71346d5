package run

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// maxMeanYieldTime is the highest average duration of a yield at which yielding continues.
	maxMeanYieldTime = 1200 * time.Microsecond
	// maxCredit caps Courtesy.credit, the time that fast yields save up to offset a slow yield. The cap is high
	// enough to cover a garbage collection or a brief preemption by the operating system.
	maxCredit = 100 * time.Millisecond
	// When a slow yield exhausts the credit, yielding stops for backoffFactor times that yield's duration, up to
	// maxBackoff.
	backoffFactor = 100
	maxBackoff    = 10 * time.Second
)

// A Courtesy yields the processor, but backs off when yielding becomes expensive. Other callers of the store return
// the processor quickly, and often add to a batched write or sync in the meantime. CPU-bound goroutines or
// processes keep it for 10 ms or more. While those are running, a Courtesy spends only 1% of the time yielding, to
// detect when they are gone.
//
// The zero value is ready to use and is safe for concurrent use. In simulated time it always yields.
type Courtesy struct {
	// credit is the time saved up by fast yields, in nanoseconds. Losing a concurrent update is harmless.
	credit atomic.Int64
	// backoffUntil is when yielding resumes, or nil if it has never been suspended.
	backoffUntil atomic.Pointer[time.Time]
}

// Yield lets other goroutines run, unless recent yields took too long.
func (y *Courtesy) Yield() { y.Offer(runtime.Gosched) }

// Offer is like Yield, but calls the given function instead of runtime.Gosched.
func (y *Courtesy) Offer(yield func()) {
	began := Now()
	if until := y.backoffUntil.Load(); until != nil && began.Before(*until) {
		return
	}
	yield()
	took := Since(began)
	credit := min(time.Duration(y.credit.Load())+maxMeanYieldTime-took, maxCredit)
	y.credit.Store(int64(max(credit, 0)))
	if credit < 0 {
		y.backoffUntil.Store(new(began.Add(took + min(backoffFactor*took, maxBackoff))))
	}
}
