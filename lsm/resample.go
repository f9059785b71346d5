package lsm

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/lsm/internal/base"
)

// This file decides when garbage is sampled again. A sample reads megabytes, so it is taken only if the tables have
// changed, or if enough data may have become garbage. A small write can turn a large value into garbage. The tables'
// indexes reveal that without a read of the value.

const (
	// A sample is due once writes may have changed 1/resampleBytesDivisor of the tables' bytes, or
	// 1/resampleRecordsDivisor of their records.
	resampleBytesDivisor   = 16
	resampleRecordsDivisor = 32
	// trickleBytes limits the samples for smaller changes, to this many bytes per samplingInterval on average.
	trickleBytes = 64 << 10
	// largeRecordBytes is the size from which a few records can be much of the garbage, so that one sample may miss it.
	largeRecordBytes = sampleBytes / sampleRecords
	// maxRecentWrites limits the writes that are examined in one samplingInterval. More count as a large change.
	maxRecentWrites = 1 << 14
)

// recentWrites collects the writes that samplingLoop has yet to examine.
type recentWrites struct {
	// full lets busy writers skip the lock.
	full atomic.Bool
	mu   struct {
		sync.Mutex
		list []recentWrite
	}
}

type recentWrite struct {
	token uint64
	bytes int
}

// add notes a write. It ignores the node's metadata, which is small and is rewritten whenever the horizon advances.
func (w *recentWrites) add(r *Record) {
	if w.full.Load() || r.Token == SystemToken {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.list = append(w.mu.list, recentWrite{r.Token, approxRecordSize(r)})
	if len(w.mu.list) >= maxRecentWrites {
		w.full.Store(true)
	}
}

// take returns the writes since the last call, and whether some may be missing.
func (w *recentWrites) take() (list []recentWrite, overflowed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	list = w.mu.list
	w.mu.list = nil
	return list, w.full.Swap(false)
}

// unsampledWrites adds up the writes that have not yet caused a sample.
type unsampledWrites struct {
	records uint64
	// bytes is the size of the writes or of the records that they may hide, whichever is larger.
	bytes uint64
	// largeGarbageBytes is the size of the large values that were deleted or have shrunk.
	largeGarbageBytes uint64
}

// planSamples updates the number of samples that are due, and reports whether to take one now.
func (t *Tree) planSamples(v *version, thorough bool) bool {
	w := &t.sampler
	w.samplesDue = max(w.samplesDue, t.samplesForRecentWrites(v))

	batches := t.stats.batches.Load()
	moves := t.horizonMoves.Load()
	refusingPuts := t.space.refusingPuts.Load()
	wasSettling := w.settling
	w.settling = t.shouldSettle()
	becameFull := refusingPuts && !w.refusingPuts
	w.refusingPuts = refusingPuts
	wantsMoreSpace := (w.settling && !wasSettling) || becameFull || (refusingPuts && batches != w.batches)
	tablesChanged := !slices.EqualFunc(v.slices, w.slices, func(a, b []*run) bool { return slices.Equal(a, b) })
	expired := (moves != w.moves && t.o.Now().UnixMilli() > w.resampleAfter) || t.gc.expiredBefore() > w.stripFrom
	if wantsMoreSpace || tablesChanged || expired {
		w.slices = v.slices
		w.moves = moves
		w.samplesOfState = 0
		w.samplesDue = max(w.samplesDue, 1)
		// Tables from before Open and ingested tables may have large records that nobody has seen yet.
		ingested := t.stats.ingestedBytes.Load()
		hasUnknownTables := w.n == 0 || ingested != w.ingestedBytes
		w.ingestedBytes = ingested
		if hasUnknownTables || w.sawLargeRecord || refusingPuts {
			w.samplesDue = maxSamplesPerState
		}
	}
	if !thorough {
		return w.samplesOfState == 0
	}

	cost := min(v.bytes, uint64(len(v.slices))*sampleBytes)
	trickleDue := batches != w.batches && t.timeSinceOpen()-w.sampledAt >= time.Duration(cost/trickleBytes)*samplingInterval
	if w.samplesDue == 0 && !trickleDue {
		return false
	}
	w.samplesDue = max(w.samplesDue-1, 0)
	w.batches = batches
	w.sampledAt = t.timeSinceOpen()
	w.unsampled.records = 0
	w.unsampled.bytes = 0
	return true
}

// samplesForRecentWrites examines the writes since its last call, and returns how many samples are needed to find the
// garbage that writes have left.
func (t *Tree) samplesForRecentWrites(v *version) int {
	writes, overflowed := t.recentWrites.take()
	if overflowed {
		return maxSamplesPerState
	}
	w := &t.sampler
	sum := &w.unsampled
	pacer := t.newSamplingPacer(v)
	for i, write := range writes {
		if t.stopped.Load() {
			return 0
		}
		if (i+1)%yieldRecords == 0 {
			pacer.MaybePause()
		}
		hidden := t.estimateStoredRecordBytes(v, write.token)
		sum.records++
		sum.bytes += uint64(max(write.bytes, hidden))
		if hidden >= max(largeRecordBytes, 2*write.bytes) {
			sum.largeGarbageBytes += uint64(hidden)
		}
		w.sawLargeRecord = w.sawLargeRecord || max(write.bytes, hidden) >= largeRecordBytes
	}
	switch {
	case sum.largeGarbageBytes > v.bytes/resampleBytesDivisor:
		sum.largeGarbageBytes = 0
		return maxSamplesPerState
	case sum.bytes > v.bytes/resampleBytesDivisor, sum.records > v.records/resampleRecordsDivisor:
		return 1
	}
	return 0
}

// estimateStoredRecordBytes estimates the size on disk of the token's largest record, or returns 0 if no table has the
// token. An index shows only the sizes of blocks, so a small record counts as a whole block.
func (t *Tree) estimateStoredRecordBytes(v *version, token uint64) (bytes int) {
	// The oldest run is the most likely to have the token. After a hit, only tables with large records need a look.
	for _, r := range slices.Backward(v.slices[t.sliceIndex(token)]) {
		f := r.findTable(token)
		if f == nil {
			continue
		}
		if f.topIndex.Load() == nil {
			// Open the table to load its filter and index. Without them, the estimate is merely less accurate.
			if o, err := f.open(); err == nil {
				t.releaseResources(o.file, o.index)
			}
		}
		if o := f.topIndex.Load(); o != nil && o.LargestBlockBytes() <= 2*fullBlockBytes {
			if bytes == 0 && f.mayContain(0, token) {
				bytes = fullBlockBytes
			}
		} else if f.mayContain(0, token) {
			bytes = max(bytes, fullBlockBytes, int(float64(f.Bytes)*f.fractionInSpan(base.Span{Lo: token, Hi: token})))
		}
	}
	return bytes
}
