package coord

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"
)

// If a key's Update functions take reorderAbove or longer, the key's queued calls are served by their chance of
// success instead of in arrival order.
const reorderAbove = maxBatchTime / 5

// maxSharedLease is the upper limit of hangTimeout. That timeout grows with the run time of a key's recent Update
// functions. Without a limit, one very slow function would let the next one block the key for too long.
const maxSharedLease = 4 * time.Second

// overlapAfter is how long other calls wait for a slow function that is expected to write nothing. Such a call then
// needs a second ballot, so a wait as long as initialLease would cost more than it saves. Without any wait, a failing
// origin would get the requests of all waiting calls at once. It exceeds maxBatchTime, so that the next function
// starts with a new lease.
const overlapAfter = maxBatchTime + time.Millisecond

// Waiting for a slow function only saves the reruns that its write would cause. So after a write, this many slow
// functions may write nothing before later ones overlap.
const idleRunsAfterWrite = 2

// maxOverlaps is how many functions may start early while none returns. Overlapping can slow an origin down until no
// function returns in time, and must then stop.
const maxOverlaps = 16

// An updateFuncTimeEstimate estimates how long a key's Update functions take. It rises immediately and decays gradually.
type updateFuncTimeEstimate struct {
	nanos atomic.Int64
	// idleRunsLeft counts down with each slow function that writes nothing. Below zero, functions overlap.
	idleRunsLeft atomic.Int32
	// overlapsLeft is how many more functions may overlap before another one must return.
	overlapsLeft atomic.Int32
	// timeoutsInTurn counts the functions in a row that timed out while they blocked the queue.
	timeoutsInTurn atomic.Int32
	// roundTripNanos is the round-trip time to the key's furthest owner, which estimates the cost of a second ballot.
	roundTripNanos atomic.Int64
}

func (r *updateFuncTimeEstimate) load() time.Duration { return time.Duration(r.nanos.Load()) }

// observe records the run time of a function that has returned, and whether its result is a write.
func (r *updateFuncTimeEstimate) observe(took time.Duration, writes bool) {
	r.nanos.Store(int64(max(took, r.load()/2)))
	switch {
	case writes:
		r.idleRunsLeft.Store(idleRunsAfterWrite)
		r.overlapsLeft.Store(maxOverlaps)
	case took >= initialLease:
		r.idleRunsLeft.Store(max(r.idleRunsLeft.Load()-1, -maxOverlaps))
	}
}

// earnOverlaps must follow observe if the function has returned before its call's deadline. The nth slow function in
// a row that writes nothing earns n overlaps, so a single failure adds little load.
//
// Overlapping may have caused a function's own timeout, so that earns nothing. But if two functions in a row time out
// while they block the queue, the second has run alone, and overlapping is not the cause.
func (r *updateFuncTimeEstimate) earnOverlaps(timedOut, blockedQueue bool) {
	if timedOut && blockedQueue {
		if r.timeoutsInTurn.Add(1) >= 2 {
			r.overlapsLeft.Store(maxOverlaps)
		}
		return
	}
	r.timeoutsInTurn.Store(0)
	if idleRuns := -r.idleRunsLeft.Load(); idleRuns > 0 && !timedOut {
		r.overlapsLeft.Store(min(r.overlapsLeft.Load()+idleRuns, maxOverlaps))
	}
}

// hangTimeout returns how long other calls wait for the key's next Update function before they assume that it
// hangs.
func (r *updateFuncTimeEstimate) hangTimeout() time.Duration {
	if r.shouldOverlap() {
		return initialLease
	}
	return min(max(2*r.load(), initialLease), maxSharedLease)
}

// shouldOverlap reports whether the key's next Update function should block other calls only for overlapAfter.
func (r *updateFuncTimeEstimate) shouldOverlap() bool {
	return r.expectsSlowIdleRun() && r.overlapsLeft.Load() > 0
}

// expectsSlowIdleRun reports whether the key's next Update function will probably write nothing, and be slow enough
// to pay for a second ballot.
func (r *updateFuncTimeEstimate) expectsSlowIdleRun() bool {
	return r.idleRunsLeft.Load() < 0 && r.load() >= initialLease+time.Duration(r.roundTripNanos.Load())
}

// reorderSlowUpdatesLocked sorts a queue of slow Updates so that the calls most likely to succeed run first.
// Calls whose function has already produced a result go to the front, because any other write would force a rerun.
// Calls that are close to their deadline go to the back. In arrival order, every call in an overloaded queue would start too
// late.
func (q *strongCallQueue) reorderSlowUpdatesLocked() {
	took := q.runTime.load()
	if len(q.calls) < 2 || (took < reorderAbove && !q.hasRejoined) {
		return
	}
	// Do not reorder if a call is retrying a write. That call learns whether its earlier attempt took effect from
	// this node's receipt in the stored value. Any other write from this node would overwrite the receipt.
	if anyHasSentWrite(q.calls) {
		return
	}
	q.hasRejoined = false
	const hasResult, hasTime, lacksTime = 0, 1, 2
	needed := time.Now().Add(2 * (q.lastPrepare + took))
	rank := func(c *strongCall) int {
		switch {
		case c.hasSlowResult():
			return hasResult
		case c.runsFunction && c.deadline.Before(needed):
			return lacksTime
		}
		return hasTime
	}
	slices.SortStableFunc(q.calls, func(a, b *strongCall) int {
		if rank(a) == lacksTime && rank(b) == lacksTime {
			return b.deadline.Compare(a.deadline)
		}
		return cmp.Compare(rank(a), rank(b))
	})
}

// hasSlowResult reports whether the call's Update function has already run, and was slow enough to extend the call's
// lease or to cost it its turn.
func (c *strongCall) hasSlowResult() bool { return c.lease > initialLease || c.overrunTime > 0 }

// maxTimeToBlockOtherCalls returns how long the call may keep the other calls of its queue waiting.
func (c *strongCall) maxTimeToBlockOtherCalls(q *strongCallQueue) time.Duration {
	if !c.runsFunction {
		return c.lease
	}
	return max(c.lease, q.runTime.hangTimeout())
}

// lengthOfTurn returns how long the call's Update function may run before the other calls continue without it.
func (c *strongCall) lengthOfTurn(q *strongCallQueue, timeLeft time.Duration) time.Duration {
	switch {
	case !c.hasSlowResult() && q.runTime.shouldOverlap():
		return min(overlapAfter, timeLeft)
	case timeLeft < q.runTime.load():
		// The call will probably time out, so do not let it block the other calls for long.
		return min(initialLease, timeLeft)
	}
	return min(c.maxTimeToBlockOtherCalls(q), timeLeft)
}

func anyHasSentWrite(calls []*strongCall) bool {
	return slices.ContainsFunc(calls, func(c *strongCall) bool { return c.proposal.HasSentWrite() })
}
