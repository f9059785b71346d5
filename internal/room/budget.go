// Package room bounds the memory of the values that a node reads for callers outside its process.
//
// A server has a Budget, and makes each read with a Claim on it as the context. The size of a value
// is known only where it is about to be copied, so that is where it is counted. A read that finds
// no room drops what it has, waits, and reads again. Nobody waits while holding room, so there is no
// deadlock, and nothing is guessed, so small values never wait.
package room

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A Budget hands out bytes in the order in which they are asked for. One claim alone may go beyond
// the limit.
type Budget struct {
	limit                       int64
	claimed, unclaimed, waiting atomic.Int64
	queueHead                   run.Semaphore // held by the one who has waited longest
	freed                       run.Signal    // wakes that one
}

// NewBudget returns a budget of so many bytes.
func NewBudget(limit int64) *Budget {
	return &Budget{limit: limit, queueHead: run.NewSemaphore(1), freed: run.NewSignal()}
}

// Add counts n bytes, or gives -n back, that are held beside the claims, and returns all that is
// held. They leave less for the claims, but never keep the last one waiting.
func (b *Budget) Add(n int64) (all int64) {
	all = b.unclaimed.Add(n) + b.claimed.Load()
	if n < 0 {
		b.wakeWaiter()
	}
	return all
}

// Load is all that is held, and Beside what Add has counted of that.
func (b *Budget) Load() int64   { return b.Add(0) }
func (b *Budget) Beside() int64 { return b.unclaimed.Load() }

// Acquire waits for as many bytes as need says, which may change meanwhile. Free must follow.
func (b *Budget) Acquire(ctx context.Context, deadline time.Time, need func() int64) (n int64, err error) {
	n = need()
	if b.reserveIfNoWaiters(n, 0) {
		return n, nil
	}
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	if err := b.queueHead.LockBefore(ctx, deadline); err != nil {
		return 0, err
	}
	defer b.queueHead.Unlock()
	for n = need(); !b.reserveIfFits(n, 0); n = need() {
		if _, err := run.Wait(ctx, deadline, b.freed); err != nil {
			return 0, err
		}
	}
	return n, nil
}

// TryAcquire is Acquire that does not wait.
func (b *Budget) TryAcquire(n int64) bool { return b.reserveIfNoWaiters(n, 0) }

// Free gives n bytes back.
func (b *Budget) Free(n int64) {
	b.claimed.Add(-n)
	b.wakeWaiter()
}

// reserveIfNoWaiters is fit that passes nobody who waits.
func (b *Budget) reserveIfNoWaiters(n, own int64) bool {
	return b.waiting.Load() == 0 && b.reserveIfFits(n, own)
}

// reserveIfFits takes n bytes for one who has own already, if they are free or nobody else has any.
func (b *Budget) reserveIfFits(n, own int64) bool {
	for {
		claimed := b.claimed.Load()
		if claimed > own && claimed+b.unclaimed.Load()+n > b.limit {
			return false
		}
		if b.claimed.CompareAndSwap(claimed, claimed+n) {
			return true
		}
	}
}

func (b *Budget) wakeWaiter() {
	if b.waiting.Load() > 0 {
		b.freed.Set()
	}
}
