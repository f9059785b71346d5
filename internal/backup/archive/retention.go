package archive

import (
	"cmp"
	"slices"
)

// This file chooses the uploads that pruning deletes. It makes no request. prune.go has the model and the invariants.
//
//	         horizon     ended   keepFrom                    latest
//	   ---------|----------|--------|---------------------------|-->  time
//	base        '----------'        the newest one that covers keepFrom stays, and some later ones
//	tails  go   | stay

// findObsolete gives the heads without which all times since keepFrom stay covered, in the order in which to delete
// them, and the bases and placements that replace them. spacing is as in basesToKeep.
func (c *Catalog) findObsolete(keepFrom, spacing int64) (names []Name, replacements []*Upload) {
	heads := c.headNames()
	inherited := map[*History]int64{}                // the earliest time of a cluster that a later one builds on
	for i, h := range slices.Backward(c.Histories) { // Children come before their parents.
		from := min(keepFrom, cmp.Or(inherited[h], never))
		if i == len(c.Histories)-1 {
			from = min(from, h.Covered.Last())
		}
		if from <= 0 { // Nothing can be restored, so every object may be the last of its kind.
			return nil, nil
		}
		r := h.planRetention(from, spacing)

		// A restored cluster has no base of its own at first:
		//
		//  1. A's cluster ends at 20. D's is restored from that time, and uploads only tails.
		//  2. Keep passes, so that no time of A's cluster is to be kept for its own sake.
		//  3. D's tails still give a state only together with A's at 20.
		//
		// TestAParentStaysWhileItsChildBuildsOnIt stages this.
		if r.keepsInitialState && h.parent != nil {
			inherited[h.parent] = min(cmp.Or(inherited[h.parent], never), h.Origin.Reached)
		}

		for _, n := range heads {
			switch u := c.heads[n]; {
			case n.Cluster != h.Cluster:
			case u != nil && r.reliesOn(u):
				replacements = append(replacements, u)
			case r.isObsolete(n, u):
				names = append(names, n)
			}
		}
	}
	sortForDeleting(names)
	return names, replacements
}

// sortForDeleting puts an upload before those that it needs: first bases, then tails and patches, then placements,
// and the oldest first. So a pruner that is interrupted leaves no flaw among the kept times, since chains only get
// shorter at the front, and no tail loses its placement (TestAPrunerMayStopAfterAnyDelete).
func sortForDeleting(names []Name) {
	rank := map[Kind]int{Base: 0, Tail: 1, Patch: 1, Placement: 2}
	slices.SortStableFunc(names, func(a, b Name) int {
		return cmp.Or(rank[a.Kind]-rank[b.Kind], cmp.Compare(a.Through, b.Through))
	})
}

// A retentionPlan is what stays of one cluster.
type retentionPlan struct {
	history *History
	// bases are the uploads that some class keeps. keepsInitialState says that one keeps the state that the cluster began with.
	bases             map[*Upload]bool
	keepsInitialState bool
	// tailsFrom is the time from which tails and patches stay.
	tailsFrom int64
}

// planRetention chooses what the times since from need.
func (h *History) planRetention(from, spacing int64) *retentionPlan {
	r := &retentionPlan{history: h, bases: map[*Upload]bool{}, tailsFrom: from}
	for _, c := range h.classes {
		for _, b := range c.basesToKeep(from, spacing) {
			if b.upload == nil {
				r.keepsInitialState = true
			} else {
				r.bases[b.upload] = true
			}
			// A base needs the tails since its horizon, and not only those since it was read:
			//
			//  1. At 25 B and C acknowledge a write, which A misses. So the horizon stays below 25.
			//  2. At 40 A reads a base, which lacks the write.
			//  3. The write is only in tails of B and C that have ended before 40.
			//
			// TestTailsStayFromTheHorizonOfABase stages this.
			r.tailsFrom = min(r.tailsFrom, Millis(b.horizon))
		}
	}
	return r
}

// reliesOn reports whether an upload is a base that stays, or a placement that a tail which stays may need.
func (r *retentionPlan) reliesOn(u *Upload) bool {
	if u.Kind != Placement {
		return r.bases[u]
	}
	mayNeedIt := func(m Mark) bool { return m.Epoch > 0 && m.Placement <= u.Stream }
	return slices.ContainsFunc(r.history.Tails, func(tail *Upload) bool {
		return tail.Through >= r.tailsFrom && slices.ContainsFunc(tail.Marks, mayNeedIt)
	})
}

// isObsolete reports whether a head can go on which the retention does not rely. u is its upload, or nil if the
// header was not read or is flawed. A flawed base goes only by its age, since nobody knows what it would cover.
func (r *retentionPlan) isObsolete(n Name, u *Upload) bool {
	isOld := n.Through < r.tailsFrom
	if n.Kind != Base {
		return isOld
	}
	isIntact := slices.Contains(r.history.basesAndPatches, u)
	return (isOld || isIntact) && !r.wouldBeReportedMissing(n)
}

// wouldBeReportedMissing reports whether a check would take a base for lost if it were deleted:
//
//  1. B uploads a base at 20. Its tails name that as its last scan.
//  2. A uploads one of the same partitions at 30, which makes B's obsolete.
//  3. Another partition is covered only until 18. For all that History.absent can tell, B's base would have covered it.
//
// TestTheLastBaseOfANodeStaysUntilAllIsCovered stages this. If the node's tails go too, nothing names the base any more.
func (r *retentionPlan) wouldBeReportedMissing(base Name) bool {
	last := r.history.LastTail(base.UID)
	isNamed := last != nil && last.Through >= r.tailsFrom && base.Through >= last.Scanned
	return isNamed && base.Through > r.history.Covered.Last()
}

// basesToKeep chooses the bases that cover all that is covered since a time. Of those that only make a restore
// faster it keeps the newest, and one for each spacing. For each time that two pruners keep, both keep
// one same base that covers it, if their times differ by no more than spacing.
func (c *partitionClass) basesToKeep(since, spacing int64) (kept []baseBackup) {
	if len(c.bases) == 0 || c.history.endTime() < since {
		return nil
	}

	// A base that will soon be the oldest one needed stays, since another pruner may rely on it already:
	//
	//  1. There are bases of the times 15, 20 and 90. A and B list the bucket, and both take themselves for the pruner.
	//  2. A keeps the times since 19. The base of 15 covers these, so A would delete that of 20.
	//  3. B keeps the times since 21, relies on the base of 20, and deletes that of 15. No time before 90 would be left.
	//
	// TestTwoPrunersDoNotDeleteWhatTheOtherReliesOn stages this.
	first := c.oldestNeededBase(since)
	soonFirst := c.oldestNeededBase(since + spacing)
	kept = slices.Clone(c.bases[first : soonFirst+1])
	covered := c.bases[soonFirst].covered
	for i := soonFirst + 1; i < len(c.bases); i++ {
		b := c.bases[i]
		// A newer base that covers nothing yet takes no other one's place:
		//
		//  1. A uploads a base, which covers the present.
		//  2. B uploads one with a lower horizon, for which no other owner counts yet.
		//  3. If A's base went, readers would be left with an older one and all tails since.
		//
		// TestABaseThatCoversNothingReplacesNoOther stages this.
		isNewest := !slices.ContainsFunc(c.bases[i+1:], func(next baseBackup) bool { return next.covered != nil })
		coversMore := !covered.includes(b.covered.Since(since))
		isSpaced := b.ended-kept[len(kept)-1].ended >= spacing
		if isNewest || coversMore || isSpaced {
			kept = append(kept, b)
			covered = union(covered, b.covered)
		}
	}
	return kept
}

// oldestNeededBase is the highest index from which on the bases cover all that the class covers since a time.
func (c *partitionClass) oldestNeededBase(since int64) int {
	needed := c.covered.Since(since)
	i := len(c.bases) - 1
	for covered := c.bases[i].covered; !covered.includes(needed); covered = union(covered, c.bases[i].covered) {
		i--
	}
	return i
}
