package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// A queue of lock waiters is stored with a TTL. If it expires, its live waiters have reentryGracePeriod to rejoin
// before later waiters overtake them.
const reentryGracePeriod = 2 * maxBackoff

// A long line of waiters for a lock is split into several queues: the front queue, followed by overflow segments. A
// precedingQueue is the last observed state of the nearest non-empty queue ahead of a waiter's own.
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

// A long line of waiters for a lock is split into several queues. The first waiter of a later queue calls
// awaitPredecessor to wait for the queues ahead. It returns when the preceding queue has changed or the waiter's
// own queue needs its TTL renewed, and reports whether to try for the lock.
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
				// The queue ahead has probably expired because its waiters crashed. This queue may have crashed
				// waiters too, so drop them now. Do not wait for the other queue's rebuilt flag as proof: that
				// queue may be recreated and emptied again during the pause below.
				q.evictOtherWaiters(ctx)
			}
			// The queue ahead vanished before its waiters were seen to leave, so its TTL has probably run out. Give
			// its live waiters time to rejoin instead of overtaking them.
			_ = run.Pause(ctx, reentryGracePeriod) // The caller checks ctx.
			return false
		}
		q.serving = true
		return true
	}
	if c.suspectsDeadWaiters() {
		q.evictOtherWaiters(ctx)
		return false
	}
	if c.shouldInheritOverloadFlag() {
		q.overloadedUntil = c.predecessor.overloadedUntil
		c.enterOrRenew(ctx)
		return false
	}
	drained := c.watchPredecessor(ctx)
	if drained {
		// A lock's queues are served in index order, and the one being served has just emptied. Any waiters still
		// ahead of this one must therefore be in a queue with a higher index.
		exists, err = c.findPredecessor(ctx, c.predecessor.index+1)
		q.serving = !exists && err == nil
	}
	return q.serving
}

// A lock's waiters are spread over numbered queues. findPredecessor reports whether any queue numbered low or
// higher has waiters ahead of this contender.
func (c *contender) findPredecessor(ctx context.Context, low int64) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, maxQueueTTL/2)
	defer cancel()
	index, it, err := c.overflow.findLastQueueSegment(ctx, low, c.overflow.segmentIndex()-1)
	return c.recordQueueAhead(index, it), err
}

// recordQueueAhead reports whether a queue has waiters ahead of this contender, and if so records its state.
func (c *contender) recordQueueAhead(index int64, it kvstore.Item) bool {
	p := precedingQueue{queueFlags: decodeFlags(it), index: index, expires: it.Expires}
	entries, _ := decodeQueue(it) // An invalid queue is treated as empty.
	p.waiters = len(entries)
	if index == frontIndex {
		p.serving = true
		// Older releases know only the lock's first queue, and keep joining it even when later queues are in use.
		// Count only the waiters that arrived before this one.
		p.waiters = countEntriesAhead(entries, c.front.self.ticket)
	}
	if p.waiters == 0 {
		return false
	}
	c.predecessor = p
	return true
}

// watchPredecessor waits until the queue of lock waiters ahead of this contender's queue is empty, or until its own
// queue needs an update. If watches are unavailable, it just pauses once. It reports whether the queue ahead
// emptied because its last waiter was served.
func (c *contender) watchPredecessor(ctx context.Context) (drained bool) {
	ctx, cancel := context.WithTimeout(ctx, c.queue.timeUntilRenewal())
	defer cancel()
	index := c.predecessor.index
	exists := true
	seen := c.watchWhile(ctx, c.overflow.queueName(index), func(it kvstore.Item) bool {
		exists = c.recordQueueAhead(index, it)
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

// suspectsDeadWaiters reports whether this contender should remove crashed waiters from its queue now.
//
// A lock's waiters are spread over several queues, and a crashed process may have left entries in each. Each such
// queue would leave the lock idle until its TTL ran out. So once the queue being served has needed a cleanup, the
// next queue cleans up in advance.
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
