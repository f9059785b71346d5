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
	// missedTurnsForOverload is how many waiters in a row must miss their turns before a queue counts as overloaded.
	// A single deadline can fall into a hand-over by chance.
	missedTurnsForOverload = 3
)

// An overloadMark says that a queue is too long for waiters with a certain timeout. To shorten the queue, those that
// are still far back give up their places shortly before their deadlines.
type overloadMark struct {
	// untilMillis is the Unix time at which the mark expires.
	untilMillis int64
	// timeoutMillis is the timeout that has proved too short.
	timeoutMillis int64
}

func (m overloadMark) isActive() bool { return time.Now().UnixMilli() < m.untilMillis }

// appliesTo reports whether the queue is too long for a waiter with the given timeout. It allows some slack, because
// callers with equal timeouts spend different shares of them before they call Acquire.
func (m overloadMark) appliesTo(timeout time.Duration) bool {
	return m.isActive() && timeout.Milliseconds() <= m.timeoutMillis+m.timeoutMillis/16
}

// merge replaces m if the other mark lasts longer.
func (m *overloadMark) merge(other overloadMark) {
	if other.untilMillis > m.untilMillis {
		*m = other
	}
}

// hasMissedTurn reports whether a waiter that has timed out came from far back to the head of the queue, and leaves
// the lock unused. Other timeouts waste none of the lock's time, so a shorter queue would not serve more callers.
func (c *contender) hasMissedTurn(ctx context.Context) bool {
	if !c.wasFarFromHead || c.queue.waitersAhead >= protectedWaiters {
		return false
	}
	if c.mayHoldLock {
		return true
	}
	// Keep most of the time for leaving the queue, which must not depend on the lock's key being available.
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout/4)
	defer cancel()
	_, err := c.kv.Get(ctx, c.name, kvstore.Quorum)
	return errors.Is(err, kvstore.ErrNotFound)
}

// recordEndOfWait updates the flags that the waiter stores as it leaves the queue.
func (q *queue) recordEndOfWait() {
	switch {
	case q.gotLock:
		q.missedTurns = 0
	case q.missedTurnAfter > 0:
		q.missedTurns++
		if q.missedTurns >= missedTurnsForOverload {
			until := time.Now().Add(min(q.missedTurnAfter, maxOverloadDuration))
			q.overload.merge(overloadMark{until.UnixMilli(), q.missedTurnAfter.Milliseconds()})
		}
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
	deadline, _ := ctx.Deadline()
	if !c.queue.overload.appliesTo(deadline.Sub(c.began)) || c.queue.waitersAhead < protectedWaiters {
		return false
	}
	at, ok := c.timeToLeaveOverloadedQueue(ctx)
	return ok && !time.Now().Before(at)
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
	return c.queueAhead.overload.isActive() && !c.queue.overload.isActive()
}
