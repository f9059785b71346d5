package run

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// maxMeanYieldTime is what a yield may take on average.
	maxMeanYieldTime = 1200 * time.Microsecond
	// maxCredit is the delay that quick yields can make up for. It outlasts a garbage collection, or a
	// moment in which the system runs something else.
	maxCredit = 100 * time.Millisecond
	// A yield that overdraws the credit is the last for backoffFactor times as long as it took, up to maxBackoff.
	backoffFactor = 100
	maxBackoff    = 10 * time.Second
)

// A Courtesy lets others run, as long as they soon give the processor back. Callers of the store do, and
// often add to a write or a sync meanwhile. A goroutine or process that computes keeps it for 10 ms or
// more, so beside those a Courtesy yields only for a hundredth of the time, to see whether they are still there.
//
// The zero value works, and is safe for concurrent use. Under simulated time it always yields.
type Courtesy struct {
	credit       atomic.Int64              // nanoseconds; an update that a concurrent one undoes does no harm
	backoffUntil atomic.Pointer[time.Time] // when yields begin again; nil if they never stopped
}

// Yield lets other goroutines run, unless that has lately cost too much.
func (c *Courtesy) Yield() { c.Offer(runtime.Gosched) }

// Offer is Yield with another way to step back.
func (c *Courtesy) Offer(yield func()) {
	began := Now()
	if until := c.backoffUntil.Load(); until != nil && began.Before(*until) {
		return
	}
	yield()
	took := Since(began)
	credit := min(time.Duration(c.credit.Load())+maxMeanYieldTime-took, maxCredit)
	c.credit.Store(int64(max(credit, 0)))
	if credit < 0 {
		c.backoffUntil.Store(new(began.Add(took + min(backoffFactor*took, maxBackoff))))
	}
}
