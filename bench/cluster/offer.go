package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	putAttempts = 3
	// retryPause is the mean pause before a put's first retry. It doubles for the second.
	retryPause = 100 * time.Millisecond
	// maxOpenPuts limits the goroutines of a process, as a server limits its requests. Further puts are not offered.
	maxOpenPuts = 30_000
)

// A stepTally records what happened during one of the overloadSteps.
type stepTally struct {
	// Offered counts the puts that began, without their retries.
	Offered int
	// Attempts records the attempts that ended. The latency of a success includes the put's earlier attempts.
	Attempts tally
	// Problems is what the node told its operator late in the step.
	Problems []string
}

// An offeredLoad starts puts whether or not earlier ones have returned. Unlike an openLoopLoad, it gives up on a put, and
// its number of callers grows with the backlog.
type offeredLoad struct {
	load
	puts sync.WaitGroup
	open chan struct{}

	mu    sync.Mutex
	steps []stepTally
}

// offer runs the overloadSteps from l.From, each for l.Time and at its multiple of l.Rate.
func (l load) offer(ctx context.Context) []stepTally {
	o := &offeredLoad{load: l, open: make(chan struct{}, maxOpenPuts), steps: make([]stepTally, len(overloadSteps))}
	for i, step := range overloadSteps {
		from := l.From.Add(time.Duration(i) * l.Time)
		time.Sleep(time.Until(from))
		if n, ok := l.store.(interface {
			problems(context.Context) []string
		}); ok {
			o.puts.Go(func() {
				time.Sleep(l.Time * 3 / 4)
				o.steps[i].Problems = n.problems(ctx)
			})
		}
		o.steps[i].Offered = o.startPuts(ctx, from, step.factor*l.Rate)
	}
	o.puts.Wait()
	return o.steps
}

// startPuts starts the puts of one step, and returns their number. It is lower than planned if the process lacks CPU time.
func (o *offeredLoad) startPuts(ctx context.Context, from time.Time, perSecond float64) (started int) {
	for n := 0; time.Since(from) < o.Time; {
		if float64(n) >= time.Since(from).Seconds()*perSecond {
			time.Sleep(time.Millisecond)
			continue
		}
		n++
		select {
		case o.open <- struct{}{}:
			started++
			o.puts.Go(func() {
				o.putWithRetries(ctx, storeForCaller(o.store, rand.IntN(o.Callers)))
				<-o.open
			})
		default:
		}
	}
	return started
}

// putWithRetries writes a random key, as a service with a timeout and backoff would.
func (o *offeredLoad) putWithRetries(ctx context.Context, s store) {
	began := time.Now()
	key := rand.IntN(len(o.keys))
	value := o.value(make([]byte, o.valueBytes), key)
	put := func(ctx context.Context) error { return s.put(ctx, o.key(key), value, quorum) }
	for attempt := 1; ; attempt++ {
		err := callWithTimeout(ctx, o.deadline, put)
		o.recordAttempt(time.Since(began), err)
		if err == nil || attempt == putAttempts {
			return
		}
		time.Sleep(rand.N(retryPause << attempt))
	}
}

// recordAttempt counts an attempt in the current step, so that late successes do not inflate an earlier one.
func (o *offeredLoad) recordAttempt(took time.Duration, err error) {
	step := int(time.Since(o.From) / o.Time)
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case step >= len(o.steps):
	case err != nil:
		o.steps[step].Attempts.addError(err)
	default:
		o.steps[step].Attempts.Add(took)
	}
}
