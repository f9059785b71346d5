package repair

import (
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A recoveryAttempt tracks the progress of fetching lost partitions from their other owners, the sources. A failed
// attempt is kept and resumed, so that recovery finishes even if the sources have frequent outages.
type recoveryAttempt struct {
	generation store.EpochAndLossCount
	// fencedUpTo is the timestamp up to which the sources have promised to reject new writes.
	fencedUpTo uint64
	// damaged lists the UIDs of the source owners that have lost data too, and intact lists the UIDs of those that
	// have not.
	damaged, intact []uint64
	partitions      ring.Set
	// horizonKept is set if the tombstone GC horizons survived the data loss. Recovery then compares only the
	// records above those horizons.
	horizonKept bool

	sourcesDone int
	// from is the token at which the exchange with the current source continues.
	from uint64
	// horizons holds each partition's lowest tombstone GC horizon among the intact sources. It is nil until such a
	// source has answered.
	horizons []vclock.Dot
}

// findAttemptToResume looks for a failed attempt to recover some of f's partitions from the same owners. It returns
// that attempt with its progress, or f if there is none. It discards the failed attempts that the result makes obsolete.
func (r *Repair) findAttemptToResume(f *recoveryAttempt) *recoveryAttempt {
	for _, old := range r.failedRecoveries {
		old.partitions = old.partitions.Without(r.store.OutdatedPartitions(old.generation))
	}
	if i := slices.IndexFunc(r.failedRecoveries, f.canResume); i >= 0 {
		f = r.failedRecoveries[i]
	}
	r.failedRecoveries = slices.DeleteFunc(r.failedRecoveries, func(old *recoveryAttempt) bool {
		return old.partitions.Len() == 0 || old.partitions.Overlaps(f.partitions)
	})
	return f
}

func (f *recoveryAttempt) canResume(old *recoveryAttempt) bool {
	sameSources := slices.Equal(f.damaged, old.damaged) && slices.Equal(f.intact, old.intact)
	isPart := old.partitions.Len() > 0 && old.partitions.Without(f.partitions).Len() == 0
	return f.fencedUpTo == old.fencedUpTo && f.horizonKept == old.horizonKept && sameSources && isPart
}

// fetchLostPartitions runs anti-entropy with each source. It returns each partition's lowest tombstone GC horizon
// among the sources with intact data, or zero horizons if there is no such source.
func (r *Repair) fetchLostPartitions(f *recoveryAttempt) (gcHorizons []vclock.Dot, _ error) {
	afterChunk := func(result ExchangeResult, err error) error { return r.recordChunkResult(f, result, err) }
	list := f.partitions.List()
	if _, last := r.store.Place().Tokens(int(list[len(list)-1])); f.from > last {
		// The current source had reached a later partition, which has been dropped from the attempt.
		f.sourcesDone++
		f.from = 0
	}
	for sources := slices.Concat(f.damaged, f.intact); f.sourcesDone < len(sources); f.sourcesDone++ {
		chunk := ExchangeChunk{Purpose: recoverFromIntact, From: f.from, Partitions: f.partitions, AboveHorizon: f.horizonKept}
		if !f.isCurrentSourceIntact() {
			chunk.Purpose = recoverFromDamaged
		}
		if err := r.exchangeAllChunks(sources[f.sourcesDone], chunk, recoveryTries, afterChunk); err != nil {
			if !requiresRecoveryRestart(err) {
				r.failedRecoveries = append(r.failedRecoveries, f)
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

func (f *recoveryAttempt) isCurrentSourceIntact() bool { return f.sourcesDone >= len(f.damaged) }

// recordChunkResult updates the recovery's progress after an anti-entropy session on one token range. It returns
// the session's error if the recovery must start over, and nil if it can continue or retry the range.
func (r *Repair) recordChunkResult(f *recoveryAttempt, result ExchangeResult, err error) error {
	if requiresRecoveryRestart(err) {
		return err
	}
	if err != nil {
		return nil
	}
	r.recoveryProgress.record()
	f.from = result.End + 1
	if !f.isCurrentSourceIntact() {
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

// requiresRecoveryRestart reports whether err invalidates the progress of a recovery from data loss. That happens
// if a source replica has lost data too, or if an incremental recovery has to become a full one.
func requiresRecoveryRestart(err error) bool { return errs.IsAny(err, errs.Damaged, errHorizonReset) }
