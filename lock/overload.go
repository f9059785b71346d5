package lock

import (
	"context"
	"hash/crc32"
	"math"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// maxEarlyWithdrawal limits how long before its deadline a waiter may leave an overloaded queue.
	maxEarlyWithdrawal = 2 * time.Second
	// protectedWaiters is the number of waiters at the head of a queue that keep their places even under overload.
	protectedWaiters = 4
)

// withdrawalTime returns the time, shortly before the deadline of ctx, at which the waiter leaves an overloaded
// queue unless it is near the head. It returns false if ctx has no deadline. The time differs between waiters, so
// that the queue shrinks gradually and the remaining waiters reach its head with time to spare.
func (c *contender) withdrawalTime(ctx context.Context) (time.Time, bool) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return time.Time{}, false
	}
	longest := min(deadline.Sub(c.began)/2, maxEarlyWithdrawal)
	share := 0.25 + 0.75*float64(crc32.ChecksumIEEE([]byte(c.contenderID())))/math.MaxUint32
	return deadline.Add(-time.Duration(share * float64(longest))), true
}

// shouldWithdraw reports whether the waiter should leave an overloaded queue now, because it is far from the head
// and its deadline is near.
func (c *contender) shouldWithdraw(ctx context.Context) bool {
	if !c.queue.overloaded || c.queue.waitersAhead < protectedWaiters {
		return false
	}
	at, ok := c.withdrawalTime(ctx)
	return ok && !run.Now().Before(at)
}

// withdrawFromQueue leaves the queue and waits for ctx to end, so that the caller sees an ordinary timeout.
func (c *contender) withdrawFromQueue(ctx context.Context) {
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	c.leave(cleanup)
	<-ctx.Done()
}

// shouldInheritOverloadFlag reports whether the preceding queue is marked as overloaded and the waiter's own queue
// is not yet.
func (c *contender) shouldInheritOverloadFlag() bool {
	return c.predecessor.overloaded && !c.queue.overloaded
}
