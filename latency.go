package kvstore

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A Latency is a histogram of how long the calls of one kind took at one level, failed ones
// included.
type Latency struct {
	// Call is "get", "get_many", "scan" (one page), "put", "delete", "update", "apply" or "mutate".
	Call string
	// Level is "one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "strong" or
	// "at_least".
	Level string
	// Count calls took Sum together.
	Count uint64
	Sum   float64 // seconds: a busy node would overflow a Duration
	// Within[i] of them took at most Bounds[i]. Bounds ascend.
	Bounds []time.Duration
	Within []uint64
}

type callKind uint8

const (
	callGet callKind = iota
	callGetMany
	callScan
	callPut // this and the following ones write
	callDelete
	callUpdate
	callApply
	callMutate
)

var (
	callLabels = [...]string{"get", "get_many", "scan", "put", "delete", "update", "apply", "mutate"}
	// levelLabels begin with One. All levels after Strong share the last.
	levelLabels = [Strong + 1]string(append(levelNames("_"), "at_least"))
	// latencyBounds go from 1 µs to 10 s.
	latencyBounds = [...]time.Duration{1e3, 5e3, 25e3, 1e5, 25e4, 5e5, 1e6, 25e5, 5e6, 1e7, 25e6, 5e7, 1e8, 25e7, 5e8, 1e9, 25e8, 5e9, 1e10}
)

// A latencyStripe has a part of the counts of every histogram.
type latencyStripe [len(callLabels)][len(levelLabels)][len(latencyBounds) + 1]struct{ calls, nanos atomic.Uint64 }

// latencies has a stripe for each processor, so that calls share no cache line.
type latencies struct {
	began   time.Time // the time since takes one reading of the clock, the time of day two
	stripes []latencyStripe
	nearest sync.Pool // of pointers into stripes; a Pool keeps one with each processor
}

// A latencySwitch is nil until MeasureLatencies.
type latencySwitch = atomic.Pointer[latencies]

// MeasureLatencies makes the node time its calls from now on, for Metrics.Latencies. That costs
// each call two readings of the clock. admin.Handler calls it; calling it again changes nothing.
func (db *DB) MeasureLatencies() {
	l := &latencies{began: run.Now(), stripes: make([]latencyStripe, runtime.GOMAXPROCS(0))}
	var turn atomic.Uint32
	l.nearest.New = func() any { return &l.stripes[turn.Add(1)%uint32(len(l.stripes))] }
	db.latencies.CompareAndSwap(nil, l)
}

// A stopwatch times one call. The zero stopwatch does nothing.
type stopwatch struct {
	into  *latencies
	start time.Duration
	call  callKind
	level int
}

// timed starts to time a call, if latencies are measured. level may be Default.
func (db *DB) timed(call callKind, level Consistency) stopwatch {
	l := db.latencies.Load()
	if l == nil {
		return stopwatch{}
	}
	return stopwatch{l, run.Since(l.began), call, db.levelIndex(call, level)}
}

func (s stopwatch) stop() {
	if s.into != nil {
		s.record()
	}
}

func (s stopwatch) record() {
	took, i := run.Since(s.into.began)-s.start, 0
	for i < len(latencyBounds) && took > latencyBounds[i] {
		i++
	}
	stripe := s.into.nearest.Get().(*latencyStripe)
	bucket := &stripe[s.call][s.level][i]
	bucket.calls.Add(1)
	bucket.nanos.Add(uint64(took))
	s.into.nearest.Put(stripe)
}

// levelIndex is the place of a call's level in levelLabels.
func (db *DB) levelIndex(call callKind, level Consistency) int {
	if level == Default {
		if level = db.opts.Read; call >= callPut {
			level = db.opts.Write
		}
	}
	return min(int(level-One), len(levelLabels)-1)
}

// histograms gives those of the default levels, and of the others that were used.
func (db *DB) histograms() (all []Latency) {
	l := db.latencies.Load()
	if l == nil {
		return nil
	}
	for call := range callKind(len(callLabels)) {
		for level := range levelLabels {
			if h := l.histogram(call, level); h.Count > 0 || level == db.levelIndex(call, Default) {
				all = append(all, h)
			}
		}
	}
	return all
}

func (l *latencies) histogram(call callKind, level int) Latency {
	h := Latency{Call: callLabels[call], Level: levelLabels[level], Bounds: slices.Clone(latencyBounds[:]), Within: make([]uint64, len(latencyBounds))}
	for i := range len(latencyBounds) + 1 {
		for s := range l.stripes {
			bucket := &l.stripes[s][call][level][i]
			h.Count += bucket.calls.Load()
			h.Sum += float64(bucket.nanos.Load()) / 1e9
		}
		if i < len(h.Within) {
			h.Within[i] = h.Count
		}
	}
	return h
}
