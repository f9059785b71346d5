package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
)

// A load runs concurrent callers, each making one call at a time, and records the calls that finish between From
// and Until.
type load struct {
	command
	*data
	store    store
	deadline time.Duration // timeout per call; 0 means none
}

// run returns when Until has passed and all callers have stopped. Calls that fail are counted;
// only a wrong value is an error.
func (l load) run() (sum tally, err error) {
	draw := func() int { return rand.IntN(l.keyCount) }
	if l.Mix.Zipf && l.Callers > 0 {
		list := zipfianKeyTable(l.keyCount)
		draw = func() int { return int(list[rand.IntN(len(list))]) }
	}
	tallies := make([]tally, l.Callers)
	err = runConcurrently(l.Callers, func(i int) error {
		l := l
		l.store = storeForCaller(l.store, i)
		return l.runCaller(&tallies[i], draw)
	})
	for i := range tallies {
		sum.merge(&tallies[i])
	}
	return sum, err
}

// runCaller makes one call after another until l.Until, and records the results in t.
func (l load) runCaller(t *tally, draw func() int) error {
	buf := make([]byte, l.valueBytes)
	op := func(ctx context.Context) error {
		i := draw()
		if rand.IntN(100) < l.Mix.Gets {
			return l.getAndCheck(ctx, l.store, buf, i, l.Mix.Level)
		}
		return l.store.put(ctx, l.key(i), l.value(buf, i), l.Mix.Level)
	}
	switch l.Mix.Call {
	case "":
	case callTouch, callCount, callCart:
		var err error
		if op, err = l.serviceCaller(); err != nil {
			return err
		}
	default:
		var err error
		if op, err = l.strongCaller(draw); err != nil {
			return err
		}
	}
	// Times are offsets from start, because time.Since reads one clock while time.Now reads two.
	start := time.Now()
	from := l.From.Sub(start)
	until := l.Until.Sub(start)
	var began, every time.Duration
	if l.Rate > 0 {
		every = max(time.Duration(float64(l.Callers)/l.Rate*float64(time.Second)), 1)
		began = from + rand.N(every)
	}
	for ended := time.Duration(0); max(began, ended) < until; {
		called := ended
		if began > ended {
			time.Sleep(began - time.Since(start))
			called = time.Since(start)
		}
		err := callWithTimeout(context.Background(), l.deadline, op)
		ended = time.Since(start)
		switch {
		case errors.Is(err, errWrongValue):
			return err
		case ended < from || ended >= until:
		case err != nil:
			t.addError(err)
		default:
			t.Add(ended - began)
			if every > 0 {
				t.InCall.Add(ended - called)
			}
		}
		if every > 0 {
			// At a fixed rate, latency is measured from the call's scheduled time.
			began += every
		} else {
			began = ended
		}
	}
	return nil
}
