package main

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// openLoopCallerFactor is how many times -callers share a fixed rate, so that one seldom waits for its last call.
const openLoopCallerFactor = 4

// Arrivals are puts, or Updates if the mix says so, that come at a fixed rate, whatever became of
// the earlier ones. The next free caller takes each, and repeats it until it succeeds.
type openLoopLoad struct {
	next     atomic.Int64 // the number of the next put
	end      atomic.Int64 // and of the first that is not made
	interval time.Duration
	from     time.Time
	timings  [][]callTiming // by caller
	callers  sync.WaitGroup
}

// A callTiming is what became of one put.
type callTiming struct {
	Due    time.Duration `json:"d"`          // since the load began
	Took   time.Duration `json:"t"`          // from then until it was acknowledged
	Failed int           `json:"f,omitzero"` // attempts
}

// startOpenLoop begins the load at From.
func (l load) startOpenLoop(draw func() int) *openLoopLoad {
	a := &openLoopLoad{interval: time.Duration(float64(time.Second) / l.Rate), from: time.Now().Add(time.Until(l.From)), timings: make([][]callTiming, l.Callers)}
	a.end.Store(math.MaxInt64)
	for i := range l.Callers {
		l := l
		l.store = storeForCaller(l.store, i)
		a.callers.Go(func() { a.timings[i] = a.runCaller(l, draw) })
	}
	return a
}

// runCaller is one caller.
func (a *openLoopLoad) runCaller(l load, draw func() int) (timings []callTiming) {
	buf := make([]byte, l.valueBytes)
	key := 0
	put := func(ctx context.Context) error { return l.store.put(ctx, l.key(key), l.value(buf, key), quorum) }
	if l.Mix.Call == callUpdate {
		put = func(ctx context.Context) error { return l.update(ctx, buf, key) }
	}
	for n := a.next.Add(1) - 1; n < a.end.Load(); n = a.next.Add(1) - 1 {
		w := callTiming{Due: time.Duration(n) * a.interval}
		time.Sleep(w.Due - time.Since(a.from))
		for key = draw(); callWithTimeout(context.Background(), l.deadline, put) != nil; w.Failed++ {
			time.Sleep(errorPause)
		}
		w.Took = time.Since(a.from) - w.Due
		timings = append(timings, w)
	}
	return timings
}

// stopAt waits for the puts that are due before a time.
func (a *openLoopLoad) stopAt(until time.Time) (all []callTiming) {
	a.end.Store(int64(until.Sub(a.from) / a.interval))
	a.callers.Wait()
	for _, timings := range a.timings {
		all = append(all, timings...)
	}
	return all
}
