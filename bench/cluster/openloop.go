package main

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// openLoopCallerFactor multiplies -callers for a fixed-rate load, so that a call that is due rarely has to wait for
// a free caller.
const openLoopCallerFactor = 4

// An openLoopLoad issues puts at a fixed rate, whether or not earlier calls have
// finished. The next free caller takes each call and retries it until it succeeds.
type openLoopLoad struct {
	// next is the sequence number of the next call.
	next atomic.Int64
	// end is the sequence number at which the callers stop.
	end      atomic.Int64
	interval time.Duration
	from     time.Time
	timings  [][]callTiming // indexed by caller
	callers  sync.WaitGroup
}

// A callTiming records the latency and retries of one call of an openLoopLoad.
type callTiming struct {
	// Due is the call's scheduled time, relative to the start of the load.
	Due time.Duration `json:"d"`
	// Took is the time from Due until the call was acknowledged.
	Took time.Duration `json:"t"`
	// Failed is the number of failed attempts.
	Failed int `json:"f,omitzero"`
}

// startOpenLoop starts a fixed-rate load whose first call is due at l.From.
func (l load) startOpenLoop(draw func() int) *openLoopLoad {
	a := &openLoopLoad{
		interval: time.Duration(float64(time.Second) / l.Rate),
		from:     time.Now().Add(time.Until(l.From)),
		timings:  make([][]callTiming, l.Callers),
	}
	a.end.Store(math.MaxInt64)
	for i := range l.Callers {
		l := l
		l.store = storeForCaller(l.store, i)
		a.callers.Go(func() { a.timings[i] = a.runCaller(l, draw) })
	}
	return a
}

// runCaller makes calls as they become due until the load is stopped, and returns their timings.
func (a *openLoopLoad) runCaller(l load, draw func() int) (timings []callTiming) {
	buf := make([]byte, l.valueBytes)
	key := 0
	put := func(ctx context.Context) error { return l.store.put(ctx, l.key(key), l.value(buf, key), quorum) }
	for n := a.next.Add(1) - 1; n < a.end.Load(); n = a.next.Add(1) - 1 {
		w := callTiming{Due: time.Duration(n) * a.interval}
		time.Sleep(w.Due - time.Since(a.from))
		key = draw()
		for callWithTimeout(context.Background(), l.deadline, put) != nil {
			w.Failed++
			time.Sleep(errorPause)
		}
		w.Took = time.Since(a.from) - w.Due
		timings = append(timings, w)
	}
	return timings
}

// stopAt ends the load. It waits for the calls that are due before until, and returns the timings of all calls.
func (a *openLoopLoad) stopAt(until time.Time) (all []callTiming) {
	a.end.Store(int64(until.Sub(a.from) / a.interval))
	a.callers.Wait()
	for _, timings := range a.timings {
		all = append(all, timings...)
	}
	return all
}
