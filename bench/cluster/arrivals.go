package main

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// openCallers is how many times -callers share a fixed rate, so that one seldom waits for its last call.
const openCallers = 4

// Arrivals are puts, or Updates if the mix says so, that come at a fixed rate, whatever became of
// the earlier ones. The next free caller takes each, and repeats it until it succeeds.
type arrivals struct {
	next    atomic.Int64 // the number of the next put
	end     atomic.Int64 // and of the first that is not made
	every   time.Duration
	from    time.Time
	waits   [][]wait // by caller
	callers sync.WaitGroup
}

// A wait is what became of one put.
type wait struct {
	Due    time.Duration `json:"d"`          // since the load began
	Took   time.Duration `json:"t"`          // from then until it was acknowledged
	Failed int           `json:"f,omitzero"` // attempts
}

// arrive begins the load at From.
func (l load) arrive(draw func() int) *arrivals {
	a := &arrivals{every: time.Duration(float64(time.Second) / l.Rate), from: time.Now().Add(time.Until(l.From)), waits: make([][]wait, l.Callers)}
	a.end.Store(math.MaxInt64)
	for i := range l.Callers {
		l := l
		l.store = storeOf(l.store, i)
		a.callers.Go(func() { a.waits[i] = a.call(l, draw) })
	}
	return a
}

// call is one caller.
func (a *arrivals) call(l load, draw func() int) (waits []wait) {
	buf := make([]byte, l.valueBytes)
	key := 0
	put := func(ctx context.Context) error { return l.store.put(ctx, l.key(key), l.value(buf, key), quorum) }
	if l.Mix.Call == callUpdate {
		put = func(ctx context.Context) error { return l.update(ctx, buf, key) }
	}
	for n := a.next.Add(1) - 1; n < a.end.Load(); n = a.next.Add(1) - 1 {
		w := wait{Due: time.Duration(n) * a.every}
		time.Sleep(w.Due - time.Since(a.from))
		for key = draw(); within(context.Background(), l.deadline, put) != nil; w.Failed++ {
			time.Sleep(errorPause)
		}
		w.Took = time.Since(a.from) - w.Due
		waits = append(waits, w)
	}
	return waits
}

// cease waits for the puts that are due before a time.
func (a *arrivals) cease(until time.Time) (all []wait) {
	a.end.Store(int64(until.Sub(a.from) / a.every))
	a.callers.Wait()
	for _, waits := range a.waits {
		all = append(all, waits...)
	}
	return all
}
