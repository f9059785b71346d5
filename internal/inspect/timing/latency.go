package timing

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/coord"
)

var (
	callLabels = [...]string{"get", "get_many", "scan", "put", "delete", "update", "apply", "mutate"}
	// levelLabels contains the metric label of each consistency level, starting with One. All AtLeast levels share
	// the last label.
	levelLabels = [coord.Strong + 1]string{"one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "strong", "at_least"}
	// latencyBounds contains the upper bounds of the histogram buckets, from 1 µs to 10 s.
	latencyBounds = [...]time.Duration{1e3, 5e3, 25e3, 1e5, 25e4, 5e5, 1e6, 25e5, 5e6, 1e7, 25e6, 5e7, 1e8, 25e7, 5e8, 1e9, 25e8, 5e9, 1e10}
)

// A latencyHistogramShard is one shard of the latency counters, indexed by call, level and bucket.
type latencyHistogramShard [len(callLabels)][len(levelLabels)][len(latencyBounds) + 1]struct{ calls, nanos atomic.Uint64 }

// A latencyRecorder holds the latency histograms, with one stripe per processor to avoid cache line contention.
type latencyRecorder struct {
	stripes []latencyHistogramShard
	// localStripe picks the shard of counters that a call updates. A sync.Pool tends to return the same shard on
	// the same processor, which avoids contention.
	localStripe sync.Pool
}

// A Histogram holds the latencies of one kind of call at one level. See kvstore.Latency for its fields.
type Histogram struct {
	Call, Level string
	Count       uint64
	Sum         float64
	Bounds      []time.Duration
	Within      []uint64
}

// MeasureLatencies turns on the histograms. Calling it again has no effect.
func (rec *Recorder) MeasureLatencies() {
	l := &latencyRecorder{stripes: make([]latencyHistogramShard, runtime.GOMAXPROCS(0))}
	var turn atomic.Uint32
	l.localStripe.New = func() any { return &l.stripes[turn.Add(1)%uint32(len(l.stripes))] }
	rec.latencies.CompareAndSwap(nil, l)
}

// recordLatency adds a call to its histogram, if latencies are measured. The level may be Default.
func (rec *Recorder) recordLatency(call Kind, level coord.Level, took time.Duration) {
	l := rec.latencies.Load()
	if l == nil {
		return
	}
	i := 0
	for i < len(latencyBounds) && took > latencyBounds[i] {
		i++
	}
	stripe := l.localStripe.Get().(*latencyHistogramShard)
	bucket := &stripe[call][rec.consistencyLabelIndex(call, level)][i]
	bucket.calls.Add(1)
	bucket.nanos.Add(uint64(took))
	l.localStripe.Put(stripe)
}

// consistencyLabelIndex returns the index of a call's consistency level in levelLabels.
func (rec *Recorder) consistencyLabelIndex(call Kind, level coord.Level) int {
	if level == coord.Default {
		level = rec.config.Read
		if call.isWrite() {
			level = rec.config.Write
		}
	}
	return min(int(level-coord.One), len(levelLabels)-1)
}

// Histograms returns the latency histograms for the default consistency levels and for every other level
// that was used.
func (rec *Recorder) Histograms() (all []Histogram) {
	l := rec.latencies.Load()
	if l == nil {
		return nil
	}
	for call := range Kind(len(callLabels)) {
		for level := range levelLabels {
			if h := l.histogram(call, level); h.Count > 0 || level == rec.consistencyLabelIndex(call, coord.Default) {
				all = append(all, h)
			}
		}
	}
	return all
}

func (l *latencyRecorder) histogram(call Kind, level int) Histogram {
	h := Histogram{
		Call:   callLabels[call],
		Level:  levelLabels[level],
		Bounds: slices.Clone(latencyBounds[:]),
		Within: make([]uint64, len(latencyBounds)),
	}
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
