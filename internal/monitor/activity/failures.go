package activity

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A FailureWindow counts the failed calls of about the last minute. Successful calls do not touch it.
type FailureWindow struct {
	// CountKeys returns the number of keys in all calls so far.
	CountKeys func() uint64

	failedCalls, failedKeys atomic.Uint64
	latest                  atomic.Pointer[Failure]

	mu struct {
		sync.Mutex
		start   FailureCounts   // the totals when the window began
		samples []failureSample // the later totals, oldest first
	}
}

// FailureCounts holds the number of failed calls, of the keys that failed in them, and of the keys in all calls.
type FailureCounts struct{ FailedCalls, FailedKeys, Keys uint64 }

type failureSample struct {
	at     time.Time
	totals FailureCounts
}

// A Failure is the time of a failed call and the sentinel of its error, which names no key.
type Failure struct {
	At   time.Time
	Kind error
}

// Latest returns the failure that was last passed to Add, which must have been called.
func (w *FailureWindow) Latest() Failure { return *w.latest.Load() }

// Add counts one call in which the given number of keys failed.
func (w *FailureWindow) Add(failedKeys int, failure Failure) {
	w.latest.Store(&failure)
	w.failedKeys.Add(uint64(failedKeys))
	w.failedCalls.Add(1)
}

func (w *FailureWindow) totals() FailureCounts {
	return FailureCounts{w.failedCalls.Load(), w.failedKeys.Load(), w.CountKeys()}
}

// Advance moves the window. It must be called every few seconds.
func (w *FailureWindow) Advance(now time.Time) {
	sample := failureSample{now, w.totals()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.samples = append(w.mu.samples, sample)
	for now.Sub(w.mu.samples[0].at) >= time.Minute {
		w.mu.start = w.mu.samples[0].totals
		w.mu.samples = slices.Delete(w.mu.samples, 0, 1)
	}
}

// LastMinute returns the counts within the window.
func (w *FailureWindow) LastMinute() FailureCounts {
	w.mu.Lock()
	start := w.mu.start
	w.mu.Unlock()
	end := w.totals()
	return FailureCounts{end.FailedCalls - start.FailedCalls, end.FailedKeys - start.FailedKeys, end.Keys - start.Keys}
}
