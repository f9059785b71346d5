package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// reentryGracePeriod is how long the live waiters of an expired queue have to rejoin it before later waiters
// overtake them.
const reentryGracePeriod = 2 * maxBackoff

// A precedingQueue is the last observed state of the nearest non-empty queue ahead of a waiter's overflow segment.
type precedingQueue struct {
	queueFlags
	index int64
	// waiters is the number of that queue's waiters that must be served before the observing waiter.
	waiters int
	expires time.Time
}

// hasProbablyExpired reports whether the queue's TTL is over or nearly so. A queue whose first waiter is alive has
// at least two thirds of its TTL left.
func (p precedingQueue) hasProbablyExpired() bool { return p.expires.Sub(run.Now()) < minQueueTTL/3 }

// awaitPredecessor is called by the first waiter of an overflow segment to wait for the queues ahead of it. It
// returns when the preceding queue has changed or the segment's TTL needs renewal, and reports whether the waiter
// should try to take the lock.
func (c *contender) awaitPredecessor(ctx context.Context) bool {
	q := c.queue
	last := c.predecessor
	exists, err := c.findPredecessor(ctx, frontIndex)
	if errors.Is(err, kvstore.ErrClosed) {
		return true // The next attempt at the lock returns the error.
	}
	if err != nil || (!exists && !q.listed) {
		return c.pauseAfterQueueError(ctx)
	}
	interrupted := c.orderFailures > 0
	c.orderFailures = 0
	if !exists {
		c.predecessor = precedingQueue{}
		if last.waiters > 1 || interrupted {
			if last.serving && !q.rebuilt && last.hasProbablyExpired() {
				// The preceding queue may have expired because of dead waiters, so drop this segment's dead waiters
				// too. Waiting for its rebuilt flag is not enough, because it may be recreated and emptied during
				// the pause below.
				q.rebuild(ctx)
			}
			// The queue has probably expired rather than drained, so give its live waiters time to enter again.
			_ = run.Pause(ctx, reentryGracePeriod) // The caller checks ctx.
			return false
		}
		q.serving = true
		return true
	}
	if c.suspectsDeadWaiters() {
		q.rebuild(ctx)
		return false
	}
	if c.shouldInheritOverloadFlag() {
		q.overloadedUntil = c.predecessor.overloadedUntil
		c.enterOrRenew(ctx)
		return false
	}
	drained := c.watchPredecessor(ctx)
	if drained {
		// The drained queue was at the head of the line, so only the segments after it can still have earlier
		// waiters.
		exists, err = c.findPredecessor(ctx, c.predecessor.index+1)
		q.serving = !exists && err == nil
	}
	return q.serving
}

// findPredecessor reports whether any queue with an index of at least low has waiters ahead of this contender.
func (c *contender) findPredecessor(ctx context.Context, low int64) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, maxQueueTTL/2)
	defer cancel()
	index, it, err := c.overflow.findLastQueue(ctx, low, c.overflow.segmentIndex()-1)
	return c.observePredecessor(index, it), err
}

// observePredecessor reports whether a queue has waiters ahead of this contender, and if so records its state.
func (c *contender) observePredecessor(index int64, it kvstore.Item) bool {
	p := precedingQueue{queueFlags: decodeFlags(it), index: index, expires: it.Expires}
	entries, _ := decodeQueue(it) // An invalid queue is treated as empty.
	p.waiters = len(entries)
	if index == frontIndex {
		p.serving = true
		// Count only earlier tickets, because contenders of older versions keep joining the front queue.
		p.waiters = countEntriesAhead(entries, c.front.self.ticket)
	}
	if p.waiters == 0 {
		return false
	}
	c.predecessor = p
	return true
}

// watchPredecessor waits until the preceding queue is empty or the waiter must update its own segment. If no watch
// is available, it only pauses once. It reports whether the preceding queue emptied normally, with its last waiter
// having had its turn.
func (c *contender) watchPredecessor(ctx context.Context) (drained bool) {
	ctx, cancel := context.WithTimeout(ctx, c.queue.timeUntilRenewal())
	defer cancel()
	index := c.predecessor.index
	exists := true
	seen := c.watchWhile(ctx, c.overflow.queueName(index), func(it kvstore.Item) bool {
		exists = c.observePredecessor(index, it)
		return exists && !c.suspectsDeadWaiters() && !c.shouldInheritOverloadFlag()
	})
	if seen == conditionUnknown {
		if c.predecessor.serving && c.predecessor.waiters > 1 {
			c.pauses = c.predecessor.waiters // Poll more often as the waiter's turn approaches.
		}
		_ = c.backOff(ctx) // The caller checks ctx.
	}
	return seen == conditionEnded && !exists && c.predecessor.serving && c.predecessor.waiters == 1
}

// suspectsDeadWaiters reports whether the waiter's segment should be cleared of dead waiters, because its turn is
// next and the preceding queue had to be cleared. A crashed process may have left waiters in every segment. Unless
// they are dropped in advance, the lock stays idle at each segment's turn until that segment expires.
func (c *contender) suspectsDeadWaiters() bool {
	waitedLong := run.Since(c.began) > minQueueTTL
	return c.predecessor.serving && c.predecessor.rebuilt && !c.queue.rebuilt && waitedLong
}

// pauseAfterQueueError pauses a waiter that cannot find out whether it is next, and reports whether it should try
// for the lock regardless. The lock must stay usable if only the keys of its queues are unavailable.
func (c *contender) pauseAfterQueueError(ctx context.Context) bool {
	c.orderFailures++
	_ = run.Pause(ctx, max(c.queue.timeUntilRenewal(), time.Millisecond)) // The caller checks ctx.
	return c.orderFailures > 1
}
