package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// reentryGracePeriod is how long waiters get to rejoin their queue after its key has expired. After that, waiters
// in later queues may overtake them.
const reentryGracePeriod = 2 * maxBackoff

// A long line of waiters for a lock is split into several queues: the front queue, followed by overflow segments. A
// earlierWaiterQueue is the last observed state of the nearest non-empty queue ahead of a waiter's own.
type earlierWaiterQueue struct {
	queueFlags
	index int64
	// waiters counts the entries in the preceding queue that are ahead of this contender.
	waiters int
	expires time.Time
}

// hasProbablyExpired reports whether the queue's last known expiry time has passed or is very near. A live waiter
// would have renewed the TTL long before.
func (p earlierWaiterQueue) hasProbablyExpired() bool {
	return time.Until(p.expires) < minQueueTTL/3
}

// awaitEarlierWaiters waits until all earlier waiters for the lock are gone, and reports whether to try the lock now.
//
// A lock's waiters are stored in a series of queues. In each queue behind the front one, the first waiter calls
// this method. It returns early if that waiter must update its own queue, for example to renew the TTL.
func (c *contender) awaitEarlierWaiters(ctx context.Context) (shouldTryLock bool) {
	q := c.queue
	last := c.queueAhead
	exists, err := c.findEarlierWaiters(ctx, frontIndex)
	// The waiter does not renew its queue while its reads are refused, so that it cannot block those behind it.
	for exceedsCallLimit(err) && c.backOff(ctx) == nil {
		// The queue ahead may drain unobserved, which must not be mistaken for its expiry.
		last.serving = false
		exists, err = c.findEarlierWaiters(ctx, frontIndex)
	}
	if errors.Is(err, kvstore.ErrClosed) {
		return true // Stop waiting. The next attempt to take the lock fails with ErrClosed too.
	}
	if err != nil || (!exists && !q.listed) {
		return c.pauseAfterQueueError(ctx)
	}
	interrupted := c.queueCheckFailures > 0
	c.queueCheckFailures = 0
	if !exists {
		c.queueAhead = earlierWaiterQueue{}
		if last.waiters > 1 || interrupted {
			if last.serving && !q.rebuilt && last.hasProbablyExpired() {
				// The queue ahead has probably expired because a process crashed. That process may have left dead
				// waiters in this queue too. Evict all other waiters, and let the live ones rejoin.
				//
				// Evict them now, because the next call will no longer know about the expired queue.
				q.forceOtherWaitersToRejoin(ctx)
			}
			// The queue ahead is gone, but may still have had waiters: its key has probably expired. Give those
			// waiters time to rejoin instead of overtaking them.
			_ = run.Pause(ctx, reentryGracePeriod) // The caller checks ctx.
			return false
		}
		q.serving = true
		return true
	}
	if c.suspectsDeadWaiters() {
		q.forceOtherWaitersToRejoin(ctx)
		return false
	}
	if c.shouldInheritOverloadFlag() {
		q.overload = c.queueAhead.overload
		c.joinOrRenewQueue(ctx)
		return false
	}
	drained := c.watchEarlierWaiters(ctx)
	if drained {
		// The last waiter of the watched queue has had its turn. This contender is next, unless there are waiters
		// in a queue between the watched queue and its own.
		exists, err = c.findEarlierWaiters(ctx, c.queueAhead.index+1)
		q.serving = !exists && err == nil
	}
	return q.serving
}

// findEarlierWaiters looks for the nearest queue of waiters ahead of this contender's queue, and stores its state in
// c.queueAhead. The search goes back as far as the queue at minQueueIndex.
func (c *contender) findEarlierWaiters(ctx context.Context, minQueueIndex int64) (found bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, maxQueueTTL/2)
	defer cancel()
	index, it, err := c.overflow.findLastQueueSegment(ctx, minQueueIndex, c.overflow.segmentIndex()-1)
	return c.recordEarlierWaiters(index, it), err
}

// recordEarlierWaiters reports whether a stored queue lists waiters whose turn comes before this contender's. If so, it
// saves the queue's state in c.queueAhead.
func (c *contender) recordEarlierWaiters(index int64, it kvstore.Item) (hasEarlierWaiters bool) {
	p := earlierWaiterQueue{queueFlags: decodeFlags(it), index: index, expires: it.Expires}
	entries, _ := decodeQueue(it) // An invalid queue is treated as empty.
	p.waiters = len(entries)
	if index == frontIndex {
		p.serving = true
		// Count only the waiters that arrived before this contender. The lock's first queue may also contain later
		// arrivals, who joined it after it had expired or while they could not read the arrival counter.
		p.waiters = countEntriesAhead(entries, c.front.self.ticket)
	}
	if p.waiters == 0 {
		return false
	}
	c.queueAhead = p
	return true
}

// watchEarlierWaiters watches the queue ahead of this contender's queue until it is empty. It returns early if the
// contender must renew or update its own queue. If watches are unavailable, it just pauses once.
//
// drained is true if the last waiter of the watched queue has had its turn.
func (c *contender) watchEarlierWaiters(ctx context.Context) (drained bool) {
	ctx, cancel := context.WithTimeout(ctx, c.queue.timeUntilRenewal())
	defer cancel()
	index := c.queueAhead.index
	exists := true
	seen := c.watchWhile(ctx, c.overflow.queueName(index), func(it kvstore.Item) bool {
		exists = c.recordEarlierWaiters(index, it)
		return exists && !c.suspectsDeadWaiters() && !c.shouldInheritOverloadFlag()
	})
	if seen == conditionUnknown {
		if c.queueAhead.serving && c.queueAhead.waiters > 1 {
			c.backoffExponent = c.queueAhead.waiters // Poll more often as the waiter's turn approaches.
		}
		_ = c.backOff(ctx) // The caller checks ctx.
	}
	return seen == conditionEnded && !exists && c.queueAhead.serving && c.queueAhead.waiters == 1
}

// suspectsDeadWaiters reports whether this contender's queue probably lists waiters of a crashed process. That is
// likely if dead waiters were evicted from the queue just ahead, because one process can have waiters in several
// queues. Evicting dead waiters early keeps the lock from sitting idle when their turn comes.
func (c *contender) suspectsDeadWaiters() bool {
	waitedLong := time.Since(c.began) > minQueueTTL
	return c.queueAhead.serving && c.queueAhead.rebuilt && !c.queue.rebuilt && waitedLong
}

// pauseAfterQueueError pauses a waiter that cannot find out whether it is next. After repeated failures, it tells
// the waiter to try the lock regardless. The queues are stored under separate keys, and the lock must stay usable
// when those keys are unavailable.
func (c *contender) pauseAfterQueueError(ctx context.Context) (shouldTryLock bool) {
	c.queueCheckFailures++
	_ = run.Pause(ctx, max(c.queue.timeUntilRenewal(), time.Millisecond)) // The caller checks ctx.
	return c.queueCheckFailures > 1
}
