// Package room limits the memory used by values that a node reads for remote clients.
//
// A server has one Budget. The context of each read carries a Claim, which is the read's reservation in that
// Budget. A value is charged just before it is copied, because only then is its size known. A read that exceeds the
// budget drops its results, waits, and reads again. No read waits while it holds memory, so there is no deadlock.
// A read with a small result never waits, unless it reserves memory in advance, as scans do (see Claim.Reserve).
package room

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A Budget hands out a limited number of bytes of memory in first-come, first-served order. A single reservation
// may exceed the limit while it is the only one.
type Budget struct {
	limit int64
	// claimed is the number of bytes reserved through a Claim or with Acquire.
	claimed atomic.Int64
	// unclaimed is the number of bytes reported with Add. They count towards the limit, but are never refused.
	unclaimed atomic.Int64
	// waiting is the number of goroutines blocked in Acquire.
	waiting atomic.Int64
	// queueHead is held by the goroutine that has waited longest for memory.
	queueHead run.Semaphore
	// freed wakes the first goroutine in the queue when memory is released.
	freed run.Signal
}

// NewBudget returns a Budget with a limit of maxBytes.
func NewBudget(maxBytes int64) *Budget {
	return &Budget{limit: maxBytes, queueHead: run.NewSemaphore(1), freed: run.NewSignal()}
}

// Add counts deltaBytes as used, even if that exceeds the limit, or releases them if the number is negative. It returns the
// total number of bytes in use.
//
// Added bytes leave less memory for Acquire, but cannot starve it: a reservation always succeeds if it is the only
// one.
func (b *Budget) Add(deltaBytes int64) (totalBytesInUse int64) {
	totalBytesInUse = b.unclaimed.Add(deltaBytes) + b.claimed.Load()
	if deltaBytes < 0 {
		b.wakeWaiter()
	}
	return totalBytesInUse
}

// Load returns the total number of bytes in use.
func (b *Budget) Load() (totalBytesInUse int64) { return b.Add(0) }

// Beside returns the number of bytes in use outside any reservation, which are those counted with Add.
func (b *Budget) Beside() (unclaimedBytes int64) { return b.unclaimed.Load() }

// Acquire waits until it can reserve bytesNeeded() bytes, and returns that amount. The result of bytesNeeded may
// change during the wait. The caller must release the bytes with Free.
func (b *Budget) Acquire(ctx context.Context, deadline time.Time, bytesNeeded func() int64) (reservedBytes int64, err error) {
	reservedBytes = bytesNeeded()
	if b.reserveIfNoWaiters(reservedBytes, 0) {
		return reservedBytes, nil
	}
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	if err := b.queueHead.LockWithDeadline(ctx, deadline); err != nil {
		return 0, err
	}
	defer b.queueHead.Unlock()
	for reservedBytes = bytesNeeded(); !b.reserveIfFits(reservedBytes, 0); reservedBytes = bytesNeeded() {
		if _, err := run.Wait(ctx, deadline, b.freed); err != nil {
			return 0, err
		}
	}
	return reservedBytes, nil
}

// TryAcquire reserves the given number of bytes if that is possible without waiting, and reports whether it did.
func (b *Budget) TryAcquire(bytes int64) bool { return b.reserveIfNoWaiters(bytes, 0) }

// Free releases the given number of reserved bytes.
func (b *Budget) Free(bytes int64) {
	b.claimed.Add(-bytes)
	b.wakeWaiter()
}

// reserveIfNoWaiters reserves additional bytes if they fit and no other goroutine is already waiting for memory.
func (b *Budget) reserveIfNoWaiters(bytes, alreadyHeld int64) bool {
	return b.waiting.Load() == 0 && b.reserveIfFits(bytes, alreadyHeld)
}

// reserveIfFits reserves additional bytes for a caller that holds alreadyHeld bytes. It succeeds if the bytes fit
// within the budget or nobody else has reserved any memory.
func (b *Budget) reserveIfFits(bytes, alreadyHeld int64) bool {
	for {
		claimed := b.claimed.Load()
		if claimed > alreadyHeld && claimed+b.unclaimed.Load()+bytes > b.limit {
			return false
		}
		if b.claimed.CompareAndSwap(claimed, claimed+bytes) {
			return true
		}
	}
}

func (b *Budget) wakeWaiter() {
	if b.waiting.Load() > 0 {
		b.freed.Set()
	}
}
