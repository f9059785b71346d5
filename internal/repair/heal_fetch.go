package repair

import (
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A healFetch is the exchanges that heal some partitions, and how far they have come. It outlasts a failure, a
// complete source that comes and goes, and an epoch that leaves the owners as they are. Otherwise a heal that
// takes longer than the time between two such events would never end.
type healFetch struct {
	began      store.Moment
	closedUpTo uint64   // what the sources had closed before they were compared
	damaged    []uint64 // the sources that are incomplete too, by UID
	partitions ring.Set
	kept       bool // only what lies above the horizons is compared

	cursors map[uint64]healCursor // by the source's UID
	// horizons are the lowest of all complete sources that may have sent something, by partition; nil before the first.
	horizons []vclock.Dot
}

// A healCursor is how far one source has been compared.
type healCursor struct {
	from uint64 // the token at which it goes on
	done bool
}

// resumeFetch gives the failed fetch that has the same task as f, or else f. It forgets those that f replaces, and those
// that are outdated in the epoch of v.
func (r *Repair) resumeFetch(v *cluster.View, f *healFetch) *healFetch {
	r.failedFetches = slices.DeleteFunc(r.failedFetches, func(old *healFetch) bool {
		lostMore := r.store.Moment(old.began.Epoch) != old.began
		hasOtherOwners := func(p uint32) bool { return v.Ring.Changed(int(p)) > old.began.Epoch }
		return lostMore || slices.ContainsFunc(old.partitions.List(), hasOtherOwners)
	})
	f.cursors = map[uint64]healCursor{}
	if i := slices.IndexFunc(r.failedFetches, f.hasTaskOf); i >= 0 {
		f = r.failedFetches[i]
	}
	r.failedFetches = slices.DeleteFunc(r.failedFetches, func(old *healFetch) bool { return old.partitions.Overlaps(f.partitions) })
	return f
}

// hasTaskOf requires the same damaged sources, since the complete ones must be compared after all of those.
func (f *healFetch) hasTaskOf(other *healFetch) bool {
	samePartitions := slices.Equal(f.partitions.List(), other.partitions.List())
	return f.closedUpTo == other.closedUpTo && f.kept == other.kept && slices.Equal(f.damaged, other.damaged) && samePartitions
}

// fetch exchanges with the damaged sources and then with the complete ones. It gives the lowest horizons of the
// latter, by partition: zero if there are none.
func (r *Repair) fetch(f *healFetch, complete []uint64) ([]vclock.Dot, error) {
	for _, uid := range slices.Concat(f.damaged, complete) {
		if f.cursors[uid].done {
			continue
		}
		piece := Piece{Purpose: healFromComplete, From: f.cursors[uid].from, Partitions: f.partitions, AboveHorizon: f.kept}
		if slices.Contains(f.damaged, uid) {
			piece.Purpose = healFromDamaged
		}
		note := func(result Result, err error) error { return f.note(uid, result, err) }
		if err := r.exchangeAll(uid, piece, healTries, note); err != nil {
			return nil, err
		}
	}
	if f.horizons == nil {
		return make([]vclock.Dot, r.store.Place().Ring.Partitions()), nil
	}
	return f.horizons, nil
}

// note takes in one try of a piece with a source. It gives the error if another try would end the same way.
func (f *healFetch) note(uid uint64, result Result, err error) error {
	if spoilsFetch(err) {
		return err
	}
	if err == nil {
		f.cursors[uid] = healCursor{from: result.End + 1, done: result.Last}
	}
	// A try that has failed counts too: it may have brought a value which the other sources have purged.
	if !slices.Contains(f.damaged, uid) {
		f.lowerHorizons(result.horizons)
	}
	return nil
}

func (f *healFetch) lowerHorizons(to []vclock.Dot) {
	if f.horizons == nil {
		f.horizons = slices.Clone(to)
	}
	for p, horizon := range to {
		if horizon.Less(f.horizons[p]) {
			f.horizons[p] = horizon
		}
	}
}

// spoilsFetch reports whether an error has changed what a heal must fetch, or from whom.
func spoilsFetch(err error) bool { return errs.Is(err, errs.Damaged, errForgot) }
