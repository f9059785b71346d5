//go:build system || invariants

package everyday

import (
	"fmt"
	"slices"
	"time"
)

// A cluster also works without requests. These allowances keep that work out of the budgets of light loads.
const (
	// idleMessagesPerSecond is what three idle nodes send each other. The figures leave it out.
	idleMessagesPerSecond = 37
	// horizonBytes is what a phase may write beyond its budget, since the nodes may raise their horizons in it.
	horizonBytes = 400_000
)

// A budget limits what the steady traffic of a pattern may cost, in every variant and on every seed.
type budget struct {
	median   time.Duration
	p99      time.Duration
	messages float64 // between nodes for each request
	bytes    float64 // that all nodes write to their logs and tables for each request
}

// figures describe one phase of a run, in the units of a budget.
type figures struct {
	requests int
	failures int
	mean     time.Duration
	median   time.Duration
	p99      time.Duration
	messages float64
	bytes    float64
}

func (f figures) String() string {
	return fmt.Sprintf("%d requests, %d failures, median %d ms, p99 %d ms, %.1f messages, %.0f bytes",
		f.requests, f.failures, f.median.Milliseconds(), f.p99.Milliseconds(), f.messages, f.bytes)
}

// over describes each figure that exceeds its budget.
func (f figures) over(b budget) (excesses []string) {
	if f.median > b.median {
		excesses = append(excesses, fmt.Sprintf("the median is %v, and its budget is %v", f.median, b.median))
	}
	if f.p99 > b.p99 {
		excesses = append(excesses, fmt.Sprintf("the p99 is %v, and its budget is %v", f.p99, b.p99))
	}
	if f.messages > b.messages {
		excesses = append(excesses, fmt.Sprintf("a request takes %.1f messages, and its budget is %v", f.messages, b.messages))
	}
	if f.bytes > b.bytes+horizonBytes/float64(f.requests) {
		excesses = append(excesses, fmt.Sprintf("a request writes %.0f bytes, and its budget is %v", f.bytes, b.bytes))
	}
	return excesses
}

// measure runs a phase, and returns its figures.
func (w *world) measure(phase func()) figures {
	began := time.Now()
	messagesBefore := w.messages.Load()
	bytesBefore := w.writtenBytes()
	phase()
	messages := float64(w.messages.Load()-messagesBefore) - idleMessagesPerSecond*time.Since(began).Seconds()
	bytes := w.writtenBytes() - bytesBefore

	w.mu.Lock()
	defer w.mu.Unlock()
	slices.Sort(w.mu.latencies)
	n := len(w.mu.latencies)
	var total time.Duration
	for _, latency := range w.mu.latencies {
		total += latency
	}
	f := figures{
		requests: n,
		failures: w.mu.failures,
		mean:     total / time.Duration(n),
		median:   w.mu.latencies[n/2],
		p99:      w.mu.latencies[n*99/100],
		messages: messages / float64(n),
		bytes:    float64(bytes) / float64(n),
	}
	w.mu.latencies = nil
	w.mu.failures = 0
	return f
}

func (w *world) writtenBytes() (total uint64) {
	for _, db := range w.opened {
		engine := db.Metrics().Engine
		total += engine.LogBytes + engine.FlushedBytes + engine.CompactedBytes
	}
	return total
}

func (w *world) noteLatency(latency time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.latencies = append(w.mu.latencies, latency)
}

func (w *world) noteHastyFailure() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.hastyFailures++
}

// noteError counts a failure unless err is nil. Unless failures are expected, it also fails the test, and prints the
// first errors of a phase.
func (w *world) noteError(err error) {
	if err == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.failures++
	if w.mu.firstError == nil {
		w.mu.firstError = err
	}
	if !w.expectFailures && w.mu.failures <= 2 {
		w.cluster.T.Errorf("at %v: %v", w.cluster.Now().Round(ms), err)
	}
}
