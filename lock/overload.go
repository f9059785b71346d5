package lock

import (
	"context"
	"errors"
	"hash/crc32"
	"math"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

const (
	// maxLeaveBeforeDeadline limits how long before its deadline a waiter may leave an overloaded queue.
	maxLeaveBeforeDeadline = 2 * time.Second
	// maxOverloadDuration is the longest time for which a queue stays marked as overloaded after a waiter has timed
	// out.
	maxOverloadDuration = 4 * time.Second
	// protectedWaiters is the number of waiters at the head of a queue that keep their places under overload.
	// Waiters behind them leave early to shorten the queue.
	protectedWaiters = 4
)

// isOverloaded reports whether the queue has an overload mark that has not yet expired.
func (f queueFlags) isOverloaded() bool { return run.Now().UnixMilli() < f.overloadedUntil }

// markOverloadIfTurnMissed marks the queue as overloaded if this waiter was once far from the head of the queue,
// and timed out close to it. Such a queue is moving but too long. Other timeouts prove nothing, since a short
// deadline or a slow holder can cause them. The change is stored only when the waiter leaves the queue.
func (c *contender) markOverloadIfTurnMissed(ctx context.Context) {
	if ctx.Err() == context.DeadlineExceeded && c.wasFarFromHead && c.queue.waitersAhead < protectedWaiters {
		lifetime := min(run.Since(c.began), maxOverloadDuration)
		c.queue.overloadedUntil = run.Now().Add(lifetime).UnixMilli()
	}
}

// timeToLeaveOverloadedQueue returns when this waiter should give up its place if the queue is overloaded. That is
// shortly before the deadline of ctx; without a deadline, the second result is false.
//
// Each waiter gets a different time. The queue thus shrinks gradually, and the remaining waiters reach its head
// with time to spare.
func (c *contender) timeToLeaveOverloadedQueue(ctx context.Context) (leaveAt time.Time, hasDeadline bool) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return time.Time{}, false
	}
	longest := min(deadline.Sub(c.began)/2, maxLeaveBeforeDeadline)
	share := 0.25 + 0.75*float64(crc32.ChecksumIEEE([]byte(c.contenderID())))/math.MaxUint32
	return deadline.Add(-time.Duration(share * float64(longest))), true
}

// shouldLeaveOverloadedQueue reports whether the waiter should leave an overloaded queue now, because it is far from the head
// and its deadline is near.
func (c *contender) shouldLeaveOverloadedQueue(ctx context.Context) bool {
	if !c.queue.isOverloaded() || c.queue.waitersAhead < protectedWaiters {
		return false
	}
	at, ok := c.timeToLeaveOverloadedQueue(ctx)
	return ok && !run.Now().Before(at)
}

// leaveQueueAndWaitUntilEmpty leaves the queue and waits until the lock has no waiters, so that the contender can start
// again as a new caller. It returns an error only if ctx ends, which is the usual result under lasting overload.
func (c *contender) leaveQueueAndWaitUntilEmpty(ctx context.Context) error {
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	c.leave(cleanup)
	c.queuePosition = newQueuePosition(c.lockKey)
	c.queueAhead = earlierWaiterQueue{}
	c.wasFarFromHead = false
	for {
		// Poll the queue's key. A watch would have to be notified every time the lock changes hands.
		if err := run.Pause(ctx, maxBackoff); err != nil {
			return err
		}
		_, err := c.kv.Get(ctx, c.front.name, kvstore.Quorum)
		if errors.Is(err, kvstore.ErrNotFound) {
			return nil
		}
	}
}

// shouldInheritOverloadFlag reports whether this waiter should mark its queue as overloaded. A lock with many
// waiters has a chain of queues, and the overload flag spreads from each queue to the next.
func (c *contender) shouldInheritOverloadFlag() bool {
	return c.queueAhead.isOverloaded() && !c.queue.isOverloaded()
}
