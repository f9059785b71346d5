package archive

import (
	"cmp"
	"slices"
)

// This file chooses the uploads that pruning deletes, using only headers in memory. prune.go describes the model
// and the invariants.
//
// keepFrom is the earliest time that must stay restorable. Pruning keeps the newest base backup that can restore
// that time, and some later ones. A base backup contains every write up to its horizon, so only the log after the
// horizon is kept.
//
//	     backup's horizon   backup finished   keepFrom
//	------------|------------------|-------------|-------->  time
//	log deleted | log kept

// findObsoleteUploads returns the uploads that can be deleted, in deletion order. Times at or after keepFrom stay
// restorable. It also returns the base backups and partition placements that are kept, and that make the deleted
// uploads unnecessary.
//
// Extra base backups are kept to make restores fast. The spacing argument is the interval between them, in
// milliseconds.
func (c *Catalog) findObsoleteUploads(keepFrom, spacing int64) (names []Name, replacements []*Upload) {
	heads := c.sortedUploadNames()
	// A restored cluster needs its parent cluster's uploads until it has base backups of its own. inherited maps
	// each such parent to the earliest time that must stay restorable.
	inherited := map[*History]int64{}
	for i, h := range slices.Backward(c.Histories) {
		// Find the retention cutoff for the cluster h. It is normally keepFrom, but can be earlier if another
		// cluster was restored from h and still needs h's uploads. The loop visits newer clusters first, so such a
		// need is already recorded in the inherited map.
		from := min(keepFrom, cmp.Or(inherited[h], never))
		if i == len(c.Histories)-1 {
			from = min(from, h.Covered.LatestTime())
		}
		if from <= 0 {
			// No point in time can be restored, so any upload may hold the last copy of its data. Keep them all.
			return nil, nil
		}
		r := h.planRetention(from, spacing)

		// Keep the parent cluster's uploads until the restored cluster has base backups of its own:
		//
		//   1. Cluster X ends at time 20. Cluster Y is restored from that time, and uploads only log segments.
		//   2. The retention period passes, so X itself no longer has to be restorable.
		//   3. Y's log can still be replayed only on top of X's state at 20.
		//
		// TestAParentStaysWhileItsChildBuildsOnIt reproduces this.
		if r.keepsInitialState && h.parent != nil {
			inherited[h.parent] = min(cmp.Or(inherited[h.parent], never), h.Origin.Reached)
		}

		for _, n := range heads {
			switch u := c.heads[n]; {
			case n.Cluster != h.Cluster:
			case u != nil && r.mustKeepBaseOrPlacement(u):
				replacements = append(replacements, u)
			case r.isObsolete(n, u):
				names = append(names, n)
			}
		}
	}
	sortForDeleting(names)
	return names, replacements
}

// sortForDeleting orders uploads so that pruning can safely stop after any delete
// (TestAPrunerMayStopAfterAnyDelete). Base backups come first, then log segments and incremental backups, then the
// partition placements that the segments refer to. Each kind is deleted oldest first, which leaves no gap in a log.
func sortForDeleting(names []Name) {
	rank := map[ObjectKind]int{BaseBackup: 0, LogSegment: 1, IncrementalBackup: 1, Placement: 2}
	slices.SortStableFunc(names, func(a, b Name) int {
		return cmp.Or(rank[a.Kind]-rank[b.Kind], cmp.Compare(a.Through, b.Through))
	})
}

// A retentionPlan describes which uploads of one cluster are retained.
type retentionPlan struct {
	history *History
	// bases holds the base backups that are retained for at least one partition.
	bases map[*Upload]bool
	// keepsInitialState is set if a restore of some partition must start from the data that the cluster was created
	// with, instead of from a base backup.
	keepsInitialState bool
	// keepLogFrom is the time from which log segments and incremental backups are retained, in Unix milliseconds.
	keepLogFrom int64
}

// planRetention chooses the uploads that are needed to restore any time t >= from.
func (h *History) planRetention(from, backupSpacingMillis int64) *retentionPlan {
	r := &retentionPlan{history: h, bases: map[*Upload]bool{}, keepLogFrom: from}
	for _, c := range h.classes {
		for _, b := range c.baseBackupsToKeep(from, backupSpacingMillis) {
			if b.upload == nil {
				r.keepsInitialState = true
			} else {
				r.bases[b.upload] = true
			}
			// The base backup is complete only up to b.horizon, so keep all of the log after that time. Keeping
			// only the log after the backup was taken would lose writes:
			//
			//   1. At time 25 B and C acknowledge a write, which A misses. So b.horizon stays below 25.
			//   2. At 40 A takes a base backup, which lacks the write.
			//   3. The write is only in log segments of B and C that ended before 40.
			//
			// TestTailsStayFromTheHorizonOfABase reproduces this.
			r.keepLogFrom = min(r.keepLogFrom, TimestampToMillis(b.horizon))
		}
	}
	return r
}

// mustKeepBaseOrPlacement reports whether u is a base backup or a placement that must be kept. A placement lists the
// owners of each partition, and is kept while a retained log segment may refer to it.
func (r *retentionPlan) mustKeepBaseOrPlacement(u *Upload) bool {
	if u.Kind != Placement {
		return r.bases[u]
	}
	mayNeedIt := func(m EpochMarker) bool { return m.Epoch > 0 && m.Placement <= u.Stream }
	return slices.ContainsFunc(r.history.LogSegments, func(segment *Upload) bool {
		return segment.Through >= r.keepLogFrom && slices.ContainsFunc(segment.EpochMarkers, mayNeedIt)
	})
}

// isObsolete reports whether the upload named n can be deleted. The caller must first have ruled out the uploads
// that mustKeepBaseOrPlacement selects. u is the upload's header, or nil if the header is unread or damaged.
//
// A damaged base backup has unknown contents, so it is kept until it is older than the retained log.
func (r *retentionPlan) isObsolete(n Name, u *Upload) bool {
	isOld := n.Through < r.keepLogFrom
	if n.Kind != BaseBackup {
		return isOld
	}
	isIntact := slices.Contains(r.history.backups, u)
	return (isOld || isIntact) && !r.isExpectedByIntegrityCheck(n)
}

// isExpectedByIntegrityCheck reports whether the archive's integrity check still expects an obsolete base backup to
// exist. Each node's log names that node's newest backup. The check expects this backup until the archive can be
// restored to the time at which the backup ended, or later (TestTheLastBaseOfANodeStaysUntilAllIsCovered).
func (r *retentionPlan) isExpectedByIntegrityCheck(base Name) bool {
	last := r.history.LastLogSegment(base.UID)
	isNamed := last != nil && last.Through >= r.keepLogFrom && base.Through >= last.LastBackupEnd
	return isNamed && base.Through > r.history.Covered.LatestTime()
}

// baseBackupsToKeep returns the base backups needed to restore any time t >= since. To keep restores fast, it adds
// the newest backup, and others at regular intervals. The spacing argument is that interval, in milliseconds.
//
// Two nodes may prune concurrently with different retention cutoffs. If the cutoffs differ by at most one interval,
// all times after the later cutoff stay restorable.
func (c *partitionSetCoverage) baseBackupsToKeep(since, spacing int64) (kept []baseBackup) {
	if len(c.bases) == 0 || c.history.endTimeMillis() < since {
		return nil
	}

	// Keep a base backup that will soon be the oldest one needed, because another pruner may already rely on it:
	//
	//  1. There are base backups of the times 15, 20 and 90. A and B list the bucket, and both act as the pruner.
	//  2. A keeps the times since 19. The base backup of 15 covers these, so A would delete the base of 20.
	//  3. B keeps the times since 21, relies on the base backup of 20, and deletes the base of 15. No time before
	//     90 would be left.
	//
	// TestTwoPrunersDoNotDeleteWhatTheOtherReliesOn reproduces this.
	first := c.indexOfOldestNeededBaseBackup(since)
	soonFirst := c.indexOfOldestNeededBaseBackup(since + spacing)
	kept = slices.Clone(c.bases[first : soonFirst+1])
	covered := c.bases[soonFirst].covered
	for i := soonFirst + 1; i < len(c.bases); i++ {
		b := c.bases[i]
		// When looking for the newest base backup, consider only those that a restore can already use:
		//
		//   1. A uploads a base backup, from which the present can be restored.
		//   2. B uploads a newer one that lacks recent writes. It is unusable until the other owners upload those writes.
		//   3. If A's backup were deleted now, a restore would need an older backup and all of the log after it.
		//
		// TestABaseThatCoversNothingReplacesNoOther reproduces this.
		isNewest := !slices.ContainsFunc(c.bases[i+1:], func(next baseBackup) bool { return next.covered != nil })
		coversMore := !covered.containsAll(b.covered.Since(since))
		isSpaced := b.ended-kept[len(kept)-1].ended >= spacing
		if isNewest || coversMore || isSpaced {
			kept = append(kept, b)
			covered = union(covered, b.covered)
		}
	}
	return kept
}

// indexOfOldestNeededBaseBackup returns the index of the oldest base backup that is needed to restore all restorable times
// t >= since.
func (c *partitionSetCoverage) indexOfOldestNeededBaseBackup(since int64) int {
	needed := c.covered.Since(since)
	i := len(c.bases) - 1
	for covered := c.bases[i].covered; !covered.containsAll(needed); covered = union(covered, c.bases[i].covered) {
		i--
	}
	return i
}
