// Package compaction chooses which runs of tables to compact. It implements lazy levelling within each slice (token
// range), as a pure function of the runs' sizes.
//
//	level 0   [] [] []      flushed, one run each                \
//	level 1   [==] [==]     merged from RunsPerTier of level 0    > tiered
//	level 2   [========]    merged from RunsPerTier of level 1   /
//	Bottom    [===================================]          one run
//
// A run is a sequence of non-overlapping tables in one slice. Each byte is rewritten log_RunsPerTier(bottom size /
// flush size) times in the tiered levels. The bottom run is rewritten whenever the upper runs reach the fraction
// MaxUpperRatio of its size. Overwritten data is thus limited by the size of the upper runs.
//
// Merging records is commutative, so any runs of a slice may be compacted together, even while its other runs are
// being compacted.
package compaction

import (
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/manifest"
)

const (
	// RunsPerTier is the number of runs of one level that are compacted into one run of the next level.
	RunsPerTier = 6
	// Small compactions are skipped if a compaction into the bottom level is due soon. MaxWaitingRuns limits the
	// sorted runs that a keyspace slice may accumulate meanwhile.
	MaxWaitingRuns = 3 * RunsPerTier
	// MaxLevel0Inputs limits the level 0 runs in one compaction, since each needs a read buffer. Only the recovery
	// of a WAL that did not fit in memory creates that many.
	MaxLevel0Inputs = 48
	// RunsForFirstBottom is the number of runs at which a keyspace slice gets its first bottom run.
	RunsForFirstBottom = 4
	// A keyspace slice's upper runs are compacted into its bottom run when they reach MaxUpperRatio times its size.
	// This assumes evenly filled slices (see pickSliceForBottomCompaction).
	MaxUpperRatio = 0.8
	// ColdUpperRatio is the ratio of upper-level to bottom-level bytes that triggers a compaction when the bottom
	// level is on the cold (slower) volume. It keeps about a tenth of all data on the main volume.
	ColdUpperRatio = 0.15
	// PurgeShare is the share of purgeable bytes that by itself triggers the compaction of a keyspace slice.
	PurgeShare = 0.25
	// BusyShare is the largest share of garbage tolerated under write load.
	BusyShare = 0.5

	// IdleUpperRatio is the ratio of upper to bottom bytes at which an idle tree compacts a keyspace slice. It is
	// low because compacting early then slows nobody down.
	IdleUpperRatio = 0.1

	// Bottom is the lowest level. A keyspace slice has one bottom run, or two after an Import.
	Bottom = manifest.MaxLevel
)

// A Run describes a sorted run to Pick.
type Run struct {
	Level             uint8
	Bytes             uint64
	Records           uint64
	Purgeable         uint64 // records that a compaction of the whole slice can drop
	BytesAboveHorizon uint64 // bytes of tables with records above the GC horizon
	Busy              bool   // the run is being compacted and must not be picked
	HasMuchGarbage    bool   // sampling found enough garbage to compact the whole slice
}

// A Job describes a compaction: a keyspace slice, the indices of its input runs, and the output level.
type Job struct {
	Slice int
	Runs  []int
	Level uint8
}

// PickOptions are the inputs of Pick other than the runs.
type PickOptions struct {
	// Idle is set while there are no writes.
	Idle bool
	// NoBottoms excludes bottom-level compactions, which are long and must not hold up small ones.
	NoBottoms bool
	// SkipSlice, if not nil, reports whether a keyspace slice must be skipped.
	SkipSlice func(slice int) bool
	// SlackBytes is how many bytes may accumulate above the bottom level, however small that level is. Without it,
	// a small tree would be rewritten after every flush or two.
	SlackBytes uint64
	// Cold is set if bottom runs are written to the cold volume. The upper runs are then kept smaller.
	Cold bool
}

// maxUpperRatio returns the ratio of upper runs to bottom run at which a keyspace slice is compacted.
func (c PickOptions) maxUpperRatio() float64 {
	if c.Cold {
		return ColdUpperRatio
	}
	return MaxUpperRatio
}

// upperLevelSizeFactor returns the factor that scales the size limits of the upper levels. It is less than 1 if the
// bottom level is on the cold volume, and 1 otherwise.
func (c PickOptions) upperLevelSizeFactor() float64 { return c.maxUpperRatio() / MaxUpperRatio }

// Pick returns the most urgent compaction, or false if none is due.
func Pick(slices [][]Run, c PickOptions) (Job, bool) {
	isEligible := func(s int) bool { return c.SkipSlice == nil || !c.SkipSlice(s) }
	if j, ok := pickIfTooManyLevel0Runs(slices, isEligible); ok {
		return j, true
	}
	if !c.NoBottoms {
		bestShare := 0.0
		at := -1
		for s, runs := range slices {
			if share, ok := purgeableShare(runs, c); ok && share > bestShare && isEligible(s) {
				bestShare = share
				at = s
			}
		}
		if at >= 0 {
			return newBottomCompaction(at, slices[at], c), true
		}
		if s, ok := pickSliceForBottomCompaction(slices, c, isEligible); ok {
			return newBottomCompaction(s, slices[s], c), true
		}
	}
	return pickTieredCompaction(slices, c, isEligible)
}

// BacklogBytes returns the total input size of all compactions that are currently due.
func BacklogBytes(slices [][]Run, c PickOptions) uint64 {
	left := make([][]Run, len(slices))
	for s := range slices {
		left[s] = append([]Run(nil), slices[s]...)
	}
	var debt uint64
	for {
		j, ok := Pick(left, c)
		if !ok {
			return debt
		}
		for _, i := range j.Runs {
			left[j.Slice][i].Busy = true
			debt += left[j.Slice][i].Bytes
		}
	}
}

// These thresholds define the range over which WritePressure rises from 0 to 1.
const (
	softRuns  = 0.9 // fraction of maxRuns at which write throttling starts at the latest
	softWaste = 0.7 // ratio of upper-level to bottom-level bytes at which write throttling starts
	hardWaste = 1.1
)

// WritePressure returns how far compactions have fallen behind, from 0 or less (no throttling needed) to 1
// (maximum). It reaches 1 when a keyspace slice has maxRuns sorted runs, or when the upper levels are too large
// relative to the bottom level. The first c.SlackBytes of the upper levels do not count.
func WritePressure(all [][]Run, maxRuns int, c PickOptions) float64 {
	var above, below float64
	p := -1.0
	for _, runs := range all {
		p = max(p, runPressure(runs, float64(maxRuns)))
		if !slices.ContainsFunc(runs, func(r Run) bool { return r.Level == Bottom }) {
			// This keyspace slice has no bottom level yet, so it would inflate the ratio of upper-level to
			// bottom-level bytes.
			continue
		}
		for _, r := range runs {
			if r.Level == Bottom {
				below += float64(r.Bytes)
			} else {
				above += float64(r.Bytes)
			}
		}
	}
	if below > 0 {
		waste := (above - float64(c.SlackBytes)) / below / c.upperLevelSizeFactor()
		p = max(p, (waste-softWaste)/(hardWaste-softWaste))
	}
	return min(p, 1)
}

// runPressure returns the write pressure from the number of runs in one keyspace slice. A large slice has many levels,
// each with up to RunsPerTier runs even if compactions keep up. Pressure starts only when the levels together exceed
// that by another RunsPerTier runs, which allows for the flushes during a paced compaction. Runs that wait for a
// bottom compaction cause no pressure either.
func runPressure(runs []Run, maxRuns float64) float64 {
	var perLevel [Bottom + 1]int
	tolerated := float64(RunsPerTier)
	for _, r := range runs {
		perLevel[r.Level]++
		if perLevel[r.Level] <= RunsPerTier {
			tolerated++
		}
	}
	tolerated = min(max(tolerated, MaxWaitingRuns), softRuns*maxRuns)
	return (float64(len(runs)) - tolerated) / (maxRuns - tolerated)
}

// pickIfTooManyLevel0Runs picks MaxLevel0Inputs level 0 runs from a keyspace slice that has more than that.
func pickIfTooManyLevel0Runs(slices [][]Run, isEligible func(int) bool) (Job, bool) {
	for s, runs := range slices {
		if len(runs) <= MaxLevel0Inputs || !isEligible(s) {
			continue
		}
		var flushed []int
		for i, r := range runs {
			if r.Level == 0 && !r.Busy {
				flushed = append(flushed, i)
			}
		}
		if len(flushed) > MaxLevel0Inputs {
			return Job{s, flushed[:MaxLevel0Inputs], 1}, true
		}
	}
	return Job{}, false
}

// newBottomCompaction returns a job that compacts keyspace slice s into the bottom level. It omits runs that are
// already being compacted. It also omits small runs of recent writes, which anti-entropy can scan faster while they
// stay separate.
func newBottomCompaction(s int, runs []Run, c PickOptions) Job {
	j := Job{Slice: s, Level: Bottom}
	apart := newRecentRunPredicate(runs, c)
	for i, r := range runs {
		if !r.Busy && !apart(r) {
			j.Runs = append(j.Runs, i)
		}
	}
	return j
}

// ToleratedGarbageShare returns the fraction of a keyspace slice's bytes that may be garbage under write load. It
// grows with the size of the upper levels, since each byte there may have overwritten a byte in the bottom level.
func ToleratedGarbageShare(totalBytes, bottomBytes uint64) float64 {
	return min(PurgeShare+float64(totalBytes-bottomBytes)/float64(max(totalBytes, 1)), BusyShare)
}

// purgeableShare returns the share of a keyspace slice's bytes that can be purged, and whether that justifies a
// compaction. It assumes that the records of a run have equal sizes.
func purgeableShare(runs []Run, c PickOptions) (share float64, ok bool) {
	var all, gone float64
	wasteful := false
	apart := newRecentRunPredicate(runs, c)
	for _, r := range runs {
		if r.Busy {
			return 0, false
		}
		wasteful = wasteful || r.HasMuchGarbage
		all += float64(r.Bytes)
		if !apart(r) {
			gone += float64(r.Bytes) * float64(r.Purgeable) / float64(max(r.Records, 1))
		}
	}
	share = gone / max(all, 1)
	return share, wasteful || (gone > 0 && share >= PurgeShare)
}

// A sliceSummary holds the sizes by which pickSliceForBottomCompaction compares keyspace slices.
type sliceSummary struct {
	above, bottom uint64 // bytes in the upper runs that can be compacted now, and in the bottom run
	runs          int    // number of upper runs that can be compacted now
	// busy is set if the bottom run is being compacted. In a keyspace slice without a bottom run, it is set if any
	// run is.
	busy bool
}

func summarizeSlice(runs []Run, c PickOptions) sliceSummary {
	low := -1
	for i := range runs {
		if runs[i].Level == Bottom && (low < 0 || runs[low].Bytes < runs[i].Bytes) {
			low = i
		}
	}
	var s sliceSummary
	apart := newRecentRunPredicate(runs, c)
	for i, r := range runs {
		switch {
		case i == low:
			s.bottom = r.Bytes
			s.busy = s.busy || r.Busy
		case r.Busy:
			s.busy = s.busy || low < 0
		case !apart(r):
			s.above += r.Bytes
			s.runs++
		}
	}
	return s
}

func (s sliceSummary) upperToBottomRatio() float64 {
	return float64(s.above) / float64(max(s.bottom, 1))
}

// pickSliceForBottomCompaction chooses the keyspace slice whose upper runs should be compacted into its bottom run.
//
// The size of all slices' upper runs decides when a compaction is due. The slice with the highest ratio of upper to
// bottom bytes is then chosen. The slices thus take turns at equal intervals, and the tree's space overhead hardly
// varies.
//
// With n slices, the ratios settle at R/n, 2R/n, ..., R, where R is MaxUpperRatio. A compaction is therefore due
// when the overall ratio reaches their mean, R*(n+1)/(2n). A slice that fills faster than the others is compacted
// at a ratio of 1, once c.SlackBytes is used up.
func pickSliceForBottomCompaction(slices [][]Run, c PickOptions, isEligible func(int) bool) (slice int, ok bool) {
	var above, below, n float64
	best := 0.0
	at := -1
	few := true
	for s, runs := range slices {
		f := summarizeSlice(runs, c)
		above += float64(f.above)
		below += float64(f.bottom)
		few = few && f.runs < RunsPerTier
		if f.bottom > 0 {
			n++
		}
		switch {
		case f.busy || f.runs == 0 || !isEligible(s):
		case f.bottom == 0 && f.runs < RunsForFirstBottom && !c.Cold:
		case f.upperToBottomRatio() > best:
			best = f.upperToBottomRatio()
			at = s
		}
	}
	switch {
	case at < 0, few && above < float64(c.SlackBytes) && !c.Idle:
		return 0, false
	case best >= c.upperLevelSizeFactor() || (c.Idle && best >= IdleUpperRatio):
		return at, true
	}
	return at, n > 0 && above >= c.maxUpperRatio()*(n+1)/(2*n)*below && best >= c.maxUpperRatio()/4
}

// isBottomCompactionDueSoon reports whether a keyspace slice is about to be compacted into the bottom level, which
// would make compacting the chosen runs wasted work. "Soon" means before the slice grows by the size of those runs.
func isBottomCompactionDueSoon(runs []Run, chosen []int, c PickOptions) bool {
	var above, now, bottom uint64
	for _, r := range runs {
		if r.Level == Bottom {
			bottom += r.Bytes
		} else {
			above += r.Bytes
		}
	}
	for _, i := range chosen {
		now += runs[i].Bytes
	}
	return bottom > 0 && float64(above+now) >= c.maxUpperRatio()*float64(bottom)
}

// pickTieredCompaction picks runs of one upper level to compact into the next level. It prefers the keyspace slice
// with the most runs. Within that slice, it prefers the first level that has at least RunsPerTier runs.
func pickTieredCompaction(slices [][]Run, c PickOptions, isEligible func(int) bool) (Job, bool) {
	var best Job
	bestRunCount := 0
	for s, runs := range slices {
		if len(runs) <= bestRunCount || !isEligible(s) {
			continue
		}
		var levels [Bottom + 1][]int
		for i, r := range runs {
			if !r.Busy {
				levels[r.Level] = append(levels[r.Level], i)
			}
		}
		for level, chosen := range levels[:Bottom] {
			if len(chosen) < RunsPerTier {
				continue
			}
			chosen = selectRunsOfSimilarAge(runs, chosen, c)
			if len(chosen) > 0 && (len(runs) > MaxWaitingRuns || !isBottomCompactionDueSoon(runs, chosen, c)) {
				best = Job{s, chosen, uint8(min(level+1, Bottom-1))}
				bestRunCount = len(runs)
				break
			}
		}
	}
	return best, bestRunCount > 0
}

// Anti-entropy compares only records newer than the tombstone GC horizon, and skips tables that have none.
// Compacting new records with old data spreads them over all output tables. If the horizon then stalls because a
// replica is down, anti-entropy must read all stored data instead of only recent writes. Runs with records above
// the horizon are therefore compacted only with each other, until the horizon passes them or they grow large.

const (
	// Runs with records newer than the tombstone GC horizon are kept apart from older data, so that anti-entropy
	// has less to scan. AboveHorizonRatio limits their size relative to the bottom run. It is low enough that they
	// cause no write throttling.
	AboveHorizonRatio = 0.25
	// While a keyspace slice has at most fewRuns runs, a compaction of its upper runs may wait until there are
	// enough inputs of similar age.
	fewRuns = 2 * RunsPerTier
)

// newRecentRunPredicate returns a function that reports whether an upper run must be kept apart from older data.
// That applies to runs with records newer than the tombstone GC horizon, which anti-entropy still has to scan. No
// run is kept apart if the recent runs are large, or if the keyspace slice needs a full compaction to remove
// garbage.
func newRecentRunPredicate(runs []Run, c PickOptions) func(Run) bool {
	var aboveHorizon, bottom uint64
	wasteful := false
	for _, r := range runs {
		wasteful = wasteful || r.HasMuchGarbage
		if r.Level == Bottom {
			aboveHorizon += r.BytesAboveHorizon
			bottom += r.Bytes
		} else if r.BytesAboveHorizon > 0 {
			aboveHorizon += r.Bytes
		}
	}
	if wasteful || float64(aboveHorizon) >= AboveHorizonRatio*c.upperLevelSizeFactor()*float64(bottom) {
		return func(Run) bool { return false }
	}
	return func(r Run) bool { return r.Level != Bottom && r.BytesAboveHorizon > 0 }
}

// selectRunsOfSimilarAge keeps a compaction from mixing recent and old data. It splits the chosen runs into recent
// and old ones, as newRecentRunPredicate decides, and returns the larger group.
//
// If that group has fewer than RunsPerTier runs, it returns nil to postpone the compaction. A keyspace slice with
// more than fewRuns runs cannot wait, and gets the group anyway.
func selectRunsOfSimilarAge(runs []Run, chosen []int, c PickOptions) []int {
	apart := newRecentRunPredicate(runs, c)
	class := slices.DeleteFunc(slices.Clone(chosen), func(i int) bool { return apart(runs[i]) })
	if 2*len(class) < len(chosen) {
		class = slices.DeleteFunc(slices.Clone(chosen), func(i int) bool { return !apart(runs[i]) })
	}
	if len(class) < RunsPerTier && len(runs) <= fewRuns {
		return nil
	}
	return class
}

const (
	// bottomBits is the Bloom filter bits per key of the bottom level, as a fraction of the configured mean.
	bottomBits = 0.87
	// A sorted run that is half as large gets bitsPerHalving more Bloom filter bits per key, which halves its false
	// positive rate.
	bitsPerHalving = 1 / math.Ln2
	// maxBitsFactor limits a filter's bits per key, as a multiple of the mean.
	maxBitsFactor = 1.8
)

// FilterBits returns the Bloom filter bits per key for a run, given the mean bits over all runs, the run's size,
// and the size of its keyspace slice's bottom run (0 if there is none).
//
// A read of an absent key queries every run. For a given amount of memory, total false positives are lowest when
// each run's rate is proportional to its size (Dayan, Athanassoulis, Idreos: Monkey, SIGMOD 2017, section 4). One
// bit less for each key of the bottom run pays for many more bits in the small upper runs.
func FilterBits(bits float64, level uint8, bytes, bottom uint64) float64 {
	switch {
	case bits <= 0 || (bottom == 0 && level != Bottom):
		return bits
	case level == Bottom:
		return bottomBits * bits
	}
	more := bitsPerHalving * math.Log2(float64(bottom)/float64(max(bytes, 1)))
	return min(bottomBits*bits+max(more, 0), maxBitsFactor*bits)
}
