package repair

import (
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A recoveryFetch is the exchanges that heal some partitions, and how far they have come. It outlasts a failure, or a
// heal that takes longer than the time between two outages of its sources would never end.
type recoveryFetch struct {
	began             store.Moment
	closedUpTo        uint64   // what the sources had closed before they were compared
	damaged, complete []uint64 // the sources, by UID
	partitions        ring.Set
	horizonKept       bool // only what lies above the horizons is compared

	sourcesDone int
	from        uint64       // the token at which the next source goes on
	horizons    []vclock.Dot // the lowest of the complete sources so far, by partition; nil before the first
}

// resumeFetch gives the failed fetch that has the same task as f, or else f. It forgets those that f outdates.
func (r *Repair) resumeFetch(f *recoveryFetch) *recoveryFetch {
	if i := slices.IndexFunc(r.failedFetches, f.isSameTaskAs); i >= 0 {
		f = r.failedFetches[i]
	}
	r.failedFetches = slices.DeleteFunc(r.failedFetches, func(old *recoveryFetch) bool {
		return old.began != f.began || old.partitions.Overlaps(f.partitions)
	})
	return f
}

func (f *recoveryFetch) isSameTaskAs(other *recoveryFetch) bool {
	sameSources := slices.Equal(f.damaged, other.damaged) && slices.Equal(f.complete, other.complete)
	samePartitions := slices.Equal(f.partitions.List(), other.partitions.List())
	sameLoss := f.began == other.began && f.closedUpTo == other.closedUpTo
	return sameLoss && f.horizonKept == other.horizonKept && sameSources && samePartitions
}

// fetchFromSources exchanges with each source, and gives the lowest horizons of the complete ones, by partition: zero if
// there are none.
func (r *Repair) fetchFromSources(f *recoveryFetch) ([]vclock.Dot, error) {
	for sources := slices.Concat(f.damaged, f.complete); f.sourcesDone < len(sources); f.sourcesDone++ {
		chunk := Piece{Purpose: recoverFromComplete, From: f.from, Partitions: f.partitions, AboveHorizon: f.horizonKept}
		if !f.isAtCompleteSource() {
			chunk.Purpose = recoverFromDamaged
		}
		if err := r.exchangeAll(sources[f.sourcesDone], chunk, recoveryTries, f.recordChunkResult); err != nil {
			if !invalidatesFetch(err) {
				r.failedFetches = append(r.failedFetches, f)
			}
			return nil, err
		}
		f.from = 0
	}
	if f.horizons == nil {
		return make([]vclock.Dot, r.store.Place().Ring.Partitions()), nil
	}
	return f.horizons, nil
}

func (f *recoveryFetch) isAtCompleteSource() bool { return f.sourcesDone >= len(f.damaged) }

// recordChunkResult takes in one try of a piece. It gives the error if another try would end the same way.
func (f *recoveryFetch) recordChunkResult(result Result, err error) error {
	if invalidatesFetch(err) {
		return err
	}
	if err != nil {
		return nil
	}
	f.from = result.End + 1
	if !f.isAtCompleteSource() {
		return nil
	}
	if f.horizons == nil {
		f.horizons = slices.Clone(result.horizons)
	}
	for p, horizon := range result.horizons {
		if horizon.Less(f.horizons[p]) {
			f.horizons[p] = horizon
		}
	}
	return nil
}

// invalidatesFetch reports whether an error has changed what a heal must fetch, or from whom.
func invalidatesFetch(err error) bool { return errs.Is(err, errs.Damaged, errHorizonReset) }
