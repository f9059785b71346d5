package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"example.com/kvstore"
)

// A load reads and writes random entries at Quorum until it is stopped, or too
// many requests have failed. Every caller has entries of its own, so it knows
// what each read must return.
type load struct {
	stopping context.Context
	end      context.CancelFunc
	pause    time.Duration // between the beginnings of one caller's requests
	callers  sync.WaitGroup
}

// startLoad sends up to rate requests a second; 0 is as many as it can.
func (t *tour) startLoad(ctx context.Context, rate int) *load {
	l, callers := &load{}, min(t.callers, len(t.files.entries))
	l.stopping, l.end = context.WithCancel(ctx)
	if rate > 0 {
		l.pause = time.Duration(callers) * time.Second / time.Duration(rate)
	}
	for c := range callers {
		l.callers.Go(func() { l.run(ctx, t, c) })
	}
	return l
}

// run is the caller with number c.
func (l *load) run(ctx context.Context, t *tour, c int) {
	draw := rand.New(rand.NewPCG(1, uint64(c)))
	own := (len(t.files.entries) - c + t.callers - 1) / t.callers
	next := time.Now().Add(l.pause * time.Duration(c) / time.Duration(t.callers))
	for l.stopping.Err() == nil && t.score.errors.Load() < maxErrors {
		if l.pause > 0 && wait(l.stopping, time.Until(next)) != nil {
			return
		}
		next = time.Now().Add(l.pause)
		e := &t.files.entries[c+t.callers*draw.IntN(own)]
		via := draw.IntN(len(t.nodes))
		if draw.IntN(2) == 0 {
			t.put(ctx, e, via)
		} else {
			t.get(ctx, e, via, kvstore.Quorum, true)
		}
	}
}

// stop waits for the requests in flight.
func (l *load) stop() {
	l.end()
	l.callers.Wait()
}
