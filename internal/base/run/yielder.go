package run

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// maxMeanYieldTime is how long it may take, on average, to get the processor back after yielding it. Beyond
	// that, an AdaptiveYielder stops yielding for a while.
	maxMeanYieldTime = 1200 * time.Microsecond
	// maxCredit is about the longest single delay that an AdaptiveYielder tolerates after many fast yields. It is
	// large enough that a garbage collection or a brief preemption by the operating system does not suspend
	// yielding.
	maxCredit = 100 * time.Millisecond
	// When yielding the processor has become too slow, it is suspended for backoffFactor times the duration of the
	// last yield, up to maxBackoff.
	backoffFactor = 100
	maxBackoff    = 10 * time.Second
)

// An AdaptiveYielder yields the processor, but only while that is cheap. Yielding lets other callers of the store
// join a batched write or sync, and they hand the processor back quickly. A CPU-bound goroutine or process,
// however, keeps the processor for 10 ms or more. Under such load the yielder skips most yields. It still spends 1%
// of the time yielding, to notice when the load is gone.
//
// The zero value is ready to use and is safe for concurrent use. In simulated time it always yields.
type AdaptiveYielder struct {
	// credit is a token bucket, in nanoseconds. Each yield adds maxMeanYieldTime and subtracts its own duration,
	// and yielding is suspended when the bucket runs out. Losing a concurrent update is harmless.
	credit atomic.Int64
	// backoffUntil is when yielding resumes, or nil if it has never been suspended.
	backoffUntil atomic.Pointer[time.Time]
}

// Yield lets other goroutines run, unless recent yields took too long.
func (y *AdaptiveYielder) Yield() { y.Offer(runtime.Gosched) }

// IsSuspended reports whether Yield currently does nothing, because the processors are busy with other work.
func (y *AdaptiveYielder) IsSuspended() bool {
	until := y.backoffUntil.Load()
	return until != nil && time.Now().Before(*until)
}

// Offer is like Yield, but calls the given function instead of runtime.Gosched.
func (y *AdaptiveYielder) Offer(yield func()) {
	began := time.Now()
	if until := y.backoffUntil.Load(); until != nil && began.Before(*until) {
		return
	}
	yield()
	took := time.Since(began)
	credit := min(time.Duration(y.credit.Load())+maxMeanYieldTime-took, maxCredit)
	y.credit.Store(int64(max(credit, 0)))
	if credit < 0 {
		y.backoffUntil.Store(new(began.Add(took + min(backoffFactor*took, maxBackoff))))
	}
}
