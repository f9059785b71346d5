package lock

import (
	"context"
	"hash/crc32"
	"math"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// maxEarlyWithdrawal limits how long before its deadline a waiter may withdraw from an overloaded queue.
	maxEarlyWithdrawal = 2 * time.Second
	// protectedWaiters is the number of waiters at the head of a queue that never withdraw.
	protectedWaiters = 4
)

// withdrawalTime returns when the waiter gives up a place deep in an overloaded queue, and false if ctx has no
// deadline. The time differs between waiters, so that the queue thins out gradually and the remaining waiters reach
// its head with time to spare.
func (c *contender) withdrawalTime(ctx context.Context) (time.Time, bool) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return time.Time{}, false
	}
	longest := min(deadline.Sub(c.began)/2, maxEarlyWithdrawal)
	share := 0.25 + 0.75*float64(crc32.ChecksumIEEE([]byte(c.contenderID())))/math.MaxUint32
	return deadline.Add(-time.Duration(share * float64(longest))), true
}

// shouldWithdraw reports whether the waiter should give up its place now.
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

// shouldInheritOverloadFlag reports whether a segment's first waiter has yet to mark it as overloaded like its predecessor.
func (c *contender) shouldInheritOverloadFlag() bool {
	return c.predecessor.overloaded && !c.queue.overloaded
}
