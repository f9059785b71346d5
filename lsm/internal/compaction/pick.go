// Package compaction decides which tables are merged: lazy levelling in token
// slices, as a pure function of what the runs are.
//
//	level 0   [] [] []      flushed, one run each          \
//	level 1   [==] [==]     merged from Width of level 0    > tiered
//	level 2   [========]    merged from Width of level 1   /
//	Bottom    [===================================]          one run
//
// A run is a sequence of tables of one slice that do not overlap. Writes cost
// what tiering costs, log_Width(bottom / flush) times, and once the bottom,
// divided by how much is collected above it before (Share). Space that is
// waste is bounded by what lies above the bottom.
//
// Joins are commutative: any runs of a slice may be merged, at any time, also
// while others of the slice are.
package compaction

import (
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/manifest"
)

const (
	// Width is how many runs of one level become one of the next.
	Width = 6
	// MaxWaitingRuns is how many runs of one level may wait for the bottom of their slice to be
	// merged, if that is soon.
	MaxWaitingRuns = 3 * Width
	// MaxLevel0Inputs is how many runs of level 0 are merged at once, since each takes a buffer. Only
	// the recovery of a log that was too large for the memory leaves more.
	MaxLevel0Inputs = 48
	// FirstRuns is how many runs become the bottom of a slice that has none.
	FirstRuns = 4
	// Share is the part of the bottom that one slice collects above it before
	// both are merged, when all slices are filled alike: see bottom.
	Share = 0.8
	// ColdShare replaces Share where the bottoms lie on another volume. It leaves a tenth of
	// all bytes above them.
	ColdShare = 0.15
	// PurgeShare is the part of a slice's bytes that must be droppable for
	// that alone to be a reason to merge it.
	PurgeShare = 0.25
	// BusyShare bounds what Tolerated gives.
	BusyShare = 0.5

	// IdleShare is what replaces Share while nobody writes: then waste is
	// collected early, when it costs nobody anything.
	IdleShare = 0.1

	// Bottom is the level of the lowest run. A slice has one, or two after an Import.
	Bottom = manifest.MaxLevel
)

// A Run is what Pick knows of a run.
type Run struct {
	Level     uint8
	Bytes     uint64
	Records   uint64
	Purgeable uint64 // records that a merge of the whole slice can drop
	Unproven  uint64 // bytes of tables with records above the horizon: see keptApartFunc
	Busy      bool   // a compaction reads it: leave it
	Wasteful  bool   // a merge of the whole slice is worth it, whatever Purgeable says
}

// A Job is a compaction: runs of one slice, as indices, and the level of the
// run that they become.
type Job struct {
	Slice int
	Runs  []int
	Level uint8
}

// PickOptions are what Pick has to heed beside the runs.
type PickOptions struct {
	Resting   bool                 // nobody writes
	NoBottoms bool                 // merge no bottom: such merges are long, and small ones must not wait for them
	Held      func(slice int) bool // slices to leave alone; nil: none
	// Slack is how many bytes, in a few runs, may lie above the bottoms however small these are.
	// Without it a small tree is written anew for every flush or two.
	Slack uint64
	// Cold says that the bottoms are written to another volume, and that little is to lie above them.
	Cold bool
}

// upperShare is the part of its bottom that a slice collects.
func (c PickOptions) upperShare() float64 {
	if c.Cold {
		return ColdShare
	}
	return Share
}

// limitScale is the factor for all limits that follow from Share.
func (c PickOptions) limitScale() float64 { return c.upperShare() / Share }

// Pick gives the most urgent compaction of the slices, not ok when there is
// none.
func Pick(slices [][]Run, c PickOptions) (Job, bool) {
	isEligible := func(s int) bool { return c.Held == nil || !c.Held(s) }
	if j, ok := pickExcessLevel0(slices, isEligible); ok {
		return j, true
	}
	if !c.NoBottoms {
		bestShare, at := 0.0, -1
		for s, runs := range slices {
			if share, ok := purgeableShare(runs, c); ok && share > bestShare && isEligible(s) {
				bestShare = share
				at = s
			}
		}
		if at >= 0 {
			return bottomJob(at, slices[at], c), true
		}
		if s, ok := pickBottomSlice(slices, c, isEligible); ok {
			return bottomJob(s, slices[s], c), true
		}
	}
	return pickTier(slices, c, isEligible)
}

// Debt is the sum of the bytes that the compactions would read that Pick asks
// for now.
func Debt(slices [][]Run, c PickOptions) uint64 {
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

// Where Pressure begins and ends.
const (
	softRuns  = 0.4 // of the runs that a slice may have
	softWaste = 0.7 // bytes above the bottoms by those of the bottoms
	hardWaste = 1.1
)

// Pressure says how far compactions have fallen behind: from 0 or less, where
// nothing has to be done about it, to 1, where no more may come. Most is the
// number of runs of a slice at which that is so. The slack never counts as waste.
func Pressure(all [][]Run, maxRuns int, c PickOptions) float64 {
	var above, below float64
	runCount := 0
	for _, runs := range all {
		runCount = max(runCount, len(runs))
		if !slices.ContainsFunc(runs, func(r Run) bool { return r.Level == Bottom }) {
			continue // its runs are no waste beside the bottoms of others
		}
		for _, r := range runs {
			if r.Level == Bottom {
				below += float64(r.Bytes)
			} else {
				above += float64(r.Bytes)
			}
		}
	}
	soft := softRuns * float64(maxRuns)
	p := (float64(runCount) - soft) / (float64(maxRuns) - soft)
	if below > 0 {
		waste := (above - float64(c.Slack)) / below / c.limitScale()
		p = max(p, (waste-softWaste)/(hardWaste-softWaste))
	}
	return min(p, 1)
}

// pickExcessLevel0 chooses MaxLevel0Inputs runs of level 0 in a slice that has more.
func pickExcessLevel0(slices [][]Run, isEligible func(int) bool) (Job, bool) {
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

// bottomJob merges all that is neither busy nor kept apart into the bottom.
func bottomJob(s int, runs []Run, c PickOptions) Job {
	j := Job{Slice: s, Level: Bottom}
	apart := keptApartFunc(runs, c)
	for i, r := range runs {
		if !r.Busy && !apart(r) {
			j.Runs = append(j.Runs, i)
		}
	}
	return j
}

// ToleratedGarbageShare is the part of a slice's bytes that may be garbage while writers are at work. What
// lies above the bottom may have overwritten as much there, which is the price of merging seldom.
func ToleratedGarbageShare(all, bottom uint64) float64 {
	return min(PurgeShare+float64(all-bottom)/float64(max(all, 1)), BusyShare)
}

// purgeableShare reports whether so many bytes can go that it is worth a merge, and their share. The
// records of one run count alike.
func purgeableShare(runs []Run, c PickOptions) (share float64, ok bool) {
	var all, gone float64
	wasteful := false
	apart := keptApartFunc(runs, c)
	for _, r := range runs {
		if r.Busy {
			return 0, false
		}
		wasteful = wasteful || r.Wasteful
		all += float64(r.Bytes)
		if !apart(r) {
			gone += float64(r.Bytes) * float64(r.Purgeable) / float64(max(r.Records, 1))
		}
	}
	share = gone / max(all, 1)
	return share, wasteful || (gone > 0 && share >= PurgeShare)
}

// A sliceSummary is a slice as bottom sees it.
type sliceSummary struct {
	above, bottom uint64 // bytes; above: that are neither busy nor kept apart
	runs          int    // above
	busy          bool   // the bottom, or any run where there is no bottom
}

func summarizeSlice(runs []Run, c PickOptions) sliceSummary {
	low := -1
	for i := range runs {
		if runs[i].Level == Bottom && (low < 0 || runs[low].Bytes < runs[i].Bytes) {
			low = i
		}
	}
	var s sliceSummary
	apart := keptApartFunc(runs, c)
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

// pickBottomSlice chooses the slice whose bottom is to be merged with what is above it.
//
// The sum over the slices decides when, the ratio of a slice which one. So the
// slices take turns, with equal intervals, each when it has collected Share of
// its bottom, and the waste of the whole tree hardly varies: of n slices the
// ratios are then Share/n, 2 Share/n, ... Share, Share (n+1)/2n in the mean. A
// slice that fills faster than the others is merged at a ratio of 1, once the slack is used up.
func pickBottomSlice(slices [][]Run, c PickOptions, isEligible func(int) bool) (slice int, ok bool) {
	var above, below, n float64
	best := 0.0
	at := -1
	few := true
	for s, runs := range slices {
		f := summarizeSlice(runs, c)
		above += float64(f.above)
		below += float64(f.bottom)
		few = few && f.runs < Width
		if f.bottom > 0 {
			n++
		}
		switch {
		case f.busy || f.runs == 0 || !isEligible(s):
		case f.bottom == 0 && f.runs < FirstRuns && !c.Cold:
		case f.upperToBottomRatio() > best:
			best = f.upperToBottomRatio()
			at = s
		}
	}
	switch {
	case at < 0, few && above < float64(c.Slack) && !c.Resting:
		return 0, false
	case best >= c.limitScale() || (c.Resting && best >= IdleShare):
		return at, true
	}
	return at, n > 0 && above >= c.upperShare()*(n+1)/(2*n)*below && best >= c.upperShare()/4
}

// isBottomDueSoon reports whether the bottom of a slice is about to be merged: before as much comes
// above it as the chosen runs hold. To merge these now would write them once more for
// hardly anything.
func isBottomDueSoon(runs []Run, chosen []int, c PickOptions) bool {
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
	return bottom > 0 && float64(above+now) >= c.upperShare()*float64(bottom)
}

// pickTier chooses Width runs of one level to become one of the next: those of the
// slice that has most runs, and of the lowest level there.
func pickTier(slices [][]Run, c PickOptions, isEligible func(int) bool) (Job, bool) {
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
			if len(chosen) < Width {
				continue
			}
			chosen = largerHorizonClass(runs, chosen, c)
			if len(chosen) > 0 && (len(runs) > MaxWaitingRuns || !isBottomDueSoon(runs, chosen, c)) {
				best = Job{s, chosen, uint8(min(level+1, Bottom-1))}
				bestRunCount = len(runs)
				break
			}
		}
	}
	return best, bestRunCount > 0
}

// Replicas compare what lies above their horizon, and skip only whole tables. A merge spreads a few
// such records over all that it writes. If the horizon then stands still, since a replica is away,
// the next comparison reads what is stored instead of what was written. So runs with unproven
// records are merged only with each other, until the horizon has passed them or they are large.

const (
	// UnprovenShare is the part of a bottom up to which unproven runs are kept apart. Together with
	// what the picker leaves above the bottoms it stays below the beginning of Pressure.
	UnprovenShare = 0.25
	// fewRuns is how many runs a slice may have while a level waits for Width of one kind.
	fewRuns = 2 * Width
)

// keptApartFunc gives a function that tells which runs of a slice stay out of merges with the others.
// None does in a wasteful slice: its garbage may be what these runs have replaced.
func keptApartFunc(runs []Run, c PickOptions) func(Run) bool {
	var unproven, bottom uint64
	wasteful := false
	for _, r := range runs {
		wasteful = wasteful || r.Wasteful
		if r.Level == Bottom {
			unproven = unproven + r.Unproven
			bottom = bottom + r.Bytes
		} else if r.Unproven > 0 {
			unproven += r.Bytes
		}
	}
	if wasteful || float64(unproven) >= UnprovenShare*c.limitScale()*float64(bottom) {
		return func(Run) bool { return false }
	}
	return func(r Run) bool { return r.Level != Bottom && r.Unproven > 0 }
}

// largerHorizonClass narrows the chosen runs of a level to those of the kind that it has most of, proven or
// unproven. It gives none if these are fewer than Width, and the slice can wait for more.
func largerHorizonClass(runs []Run, chosen []int, c PickOptions) []int {
	apart := keptApartFunc(runs, c)
	class := slices.DeleteFunc(slices.Clone(chosen), func(i int) bool { return apart(runs[i]) })
	if 2*len(class) < len(chosen) {
		class = slices.DeleteFunc(slices.Clone(chosen), func(i int) bool { return !apart(runs[i]) })
	}
	if len(class) < Width && len(runs) <= fewRuns {
		return nil
	}
	return class
}

const (
	// bottomBits is the part of the mean bits a key that the filter of a bottom
	// gets, and bitsPerHalving what a filter gets more for each time that its run
	// is half as large: 1/ln 2, so that its false positives halve as well.
	bottomBits     = 0.87
	bitsPerHalving = 1 / math.Ln2
	// maxBitsFactor bounds a filter, as a multiple of the mean.
	maxBitsFactor = 1.8
)

// FilterBits gives the bits a key for the filter of a run, for a mean of bits
// over all runs (Dayan, Athanassoulis, Idreos: Monkey, SIGMOD 2017, section 4).
//
// A read of an absent key asks every run. The sum of their false positives is
// lowest, for given memory, when the rate of each is proportional to its size:
// what the bottom loses by a bit less for each of its many keys, the few keys above
// it gain many times over. Bytes are those of the run, bottom those of the slice's
// bottom, 0 if there is none.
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
