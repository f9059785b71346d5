package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// reentryGracePeriod is how long the live waiters of an expired queue get to enter it again before they are overtaken.
const reentryGracePeriod = 2 * maxBackoff

// A precedingQueue is the nearest queue before a segment, as the first waiter of that segment last saw it.
type precedingQueue struct {
	queueFlags
	index   int64
	waiters int // how many of its waiters are ahead of the segment
}

// awaitPredecessor makes a segment's first waiter wait for the earlier queues. It returns when one of them has
// changed or the segment needs renewal, and reports whether the waiter should try for the lock.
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
			if last.serving && !q.rebuilt && !q.overloaded {
				// The predecessor may be rebuilt and served during the pause below, so its flag would go unseen.
				// Under overload it is more likely that its last waiters have left together.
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
		q.overloaded = true
		c.enterOrRenew(ctx)
		return false
	}
	drained := c.watchPredecessor(ctx)
	if drained {
		// No waiters are ahead of a queue that was being served, so only the segments after it need to be read.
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
	p := precedingQueue{queueFlags: decodeFlags(it), index: index}
	entries, _ := decodeQueue(it) // An invalid queue is treated as empty.
	p.waiters = len(entries)
	if index == frontIndex {
		p.serving = true
		p.waiters = countEntriesAhead(entries, c.front.self.ticket) // Contenders of older versions may keep entering.
	}
	if p.waiters == 0 {
		return false
	}
	c.predecessor = p
	return true
}

// watchPredecessor waits until the predecessor ends or the waiter has to write. Without a watch it pauses once. It
// reports whether the predecessor was served down to its last waiter.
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

// suspectsDeadWaiters reports whether the queue being served is just before this segment and had to be rebuilt. A
// dead process may have waiters in every segment. Unless they are dropped in advance, each segment leaves the lock
// idle until the segment expires.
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
