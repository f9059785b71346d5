package serve

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/run"
)

// A budget hands out bytes in the order in which they are asked for.
type budget struct {
	limit         int64
	used, waiting atomic.Int64
	first         run.Semaphore // held by the one who has waited longest
	freed         run.Signal    // wakes that one
}

func newBudget(limit int64) *budget {
	return &budget{limit: limit, first: run.NewSemaphore(1), freed: run.NewSignal()}
}

// try takes n bytes if they are free.
func (b *budget) try(n int64) bool {
	for {
		if used := b.used.Load(); used+n > b.limit {
			return false
		} else if b.used.CompareAndSwap(used, used+n) {
			return true
		}
	}
}

// take waits for as many bytes as need says, which may change meanwhile.
func (b *budget) take(ctx context.Context, deadline time.Time, need func() int64) (n int64, ok bool) {
	if n = need(); b.waiting.Load() == 0 && b.try(n) {
		return n, true
	}
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	if b.first.LockBefore(ctx, deadline) != nil {
		return 0, false
	}
	defer b.first.Unlock()
	for n = need(); !b.try(n); n = need() {
		if _, err := run.Wait(ctx, deadline, b.freed); err != nil {
			return 0, false
		}
	}
	return n, true
}

func (b *budget) free(n int64) {
	if b.used.Add(-n); b.waiting.Load() > 0 {
		b.freed.Set()
	}
}
