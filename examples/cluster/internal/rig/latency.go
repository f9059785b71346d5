package rig

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// A callKind groups calls by operation and consistency level.
type callKind struct {
	verb  string
	level kvstore.Consistency
}

// maxSamples limits the latencies kept per callKind, because -play may run for days.
const maxSamples = 100_000

// A latencySample holds call latencies. Beyond maxSamples calls it keeps a uniform random sample.
type latencySample struct {
	took  []time.Duration
	count int
	max   time.Duration
}

// latencies records the latency of calls as the client sees it.
type latencies struct {
	mu struct {
		sync.Mutex
		took map[callKind]latencySample
	}
}

func newLatencies() *latencies {
	l := &latencies{}
	l.mu.took = map[callKind]latencySample{}
	return l
}

func (l *latencies) add(k callKind, d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.mu.took[k]
	s.count = s.count + 1
	s.max = max(s.max, d)
	if len(s.took) < maxSamples {
		s.took = append(s.took, d)
	} else if i := rand.IntN(s.count); i < maxSamples {
		s.took[i] = d
	}
	l.mu.took[k] = s
}

// A latencySummary holds the count and latency percentiles for one callKind.
type latencySummary struct {
	callKind
	count         int
	p50, p99, max time.Duration
}

// summaries returns one summary per callKind, sorted by operation and consistency level.
func (l *latencies) summaries() []latencySummary {
	l.mu.Lock()
	defer l.mu.Unlock()
	kinds := slices.SortedFunc(maps.Keys(l.mu.took), func(a, b callKind) int {
		return cmp.Or(cmp.Compare(b.verb, a.verb), cmp.Compare(a.level, b.level))
	})
	var all []latencySummary
	for _, k := range kinds {
		s := l.mu.took[k]
		took := slices.Sorted(slices.Values(s.took))
		at := func(q float64) time.Duration { return took[int(q*float64(len(took)-1))] }
		all = append(all, latencySummary{k, s.count, at(0.50), at(0.99), s.max})
	}
	return all
}
