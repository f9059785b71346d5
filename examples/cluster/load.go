package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// A load reads and writes random entries at their homes until it is stopped, or too
// many requests have failed. Every caller has entries of its own, so it knows
// what each read must return.
type load struct {
	stopping context.Context
	end      context.CancelFunc
	entries  []entry
	size     int          // the number of callers
	rate     atomic.Int64 // requests a second; 0 is as many as it can
	callers  sync.WaitGroup
}

// startLoad sends up to rate requests a second, for the entries that are stored.
func (t *tour) startLoad(ctx context.Context, rate int) *load {
	l := &load{entries: t.stored, size: min(t.callers, len(t.stored))}
	l.stopping, l.end = context.WithCancel(ctx)
	l.rate.Store(int64(rate))
	for c := range l.size {
		l.callers.Go(func() { l.run(ctx, t, c) })
	}
	return l
}

// pause is the time between the beginnings of one caller's requests.
func (l *load) pause() time.Duration {
	rate := l.rate.Load()
	if rate == 0 {
		return 0
	}
	return time.Duration(l.size) * time.Second / time.Duration(rate)
}

// run is the caller with number c.
func (l *load) run(ctx context.Context, t *tour, c int) {
	draw := rand.New(rand.NewPCG(1, uint64(c)))
	own := (len(l.entries) - c + l.size - 1) / l.size
	next := time.Now().Add(l.pause() * time.Duration(c) / time.Duration(l.size))
	for wait(l.stopping, time.Until(next)) == nil && t.score.errors.Load() < maxErrors {
		next = time.Now().Add(l.pause())
		e := &l.entries[c+l.size*draw.IntN(own)]
		if draw.IntN(2) == 0 {
			t.put(ctx, e)
		} else {
			kv, level := t.home(e)
			t.get(ctx, kv, e, level, true)
		}
	}
}

// stop waits for the requests in flight.
func (l *load) stop() {
	l.end()
	l.callers.Wait()
}
