package archive

import (
	"slices"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/replica"
)

// This file asserts the invariants of coverage.go and prune.go when the build tag "invariants" is set. Each check
// computes its answer differently from the code that it checks. The checks use only the headers in memory.

// assertCoverageInvariants cross-checks the times to which h says that each partition can be restored.
func (h *History) assertCoverageInvariants(ownerChangeEpochs []uint64) {
	for _, c := range h.classes {
		c.assertSameRestorableTimes(ownerChangeEpochs)
		c.assertReportedTimeIsRestorable()
		for _, span := range c.covered {
			c.assertQuorumUploadedLogsUpTo(span.From)
			c.assertQuorumUploadedLogsUpTo(span.Through)
		}
	}
}

// assertSameRestorableTimes asserts that the first and the last partition in c can be restored to the same times.
func (c *partitionSetCoverage) assertSameRestorableTimes(ownerChangeEpochs []uint64) {
	p := len(c.history.classOf) - 1
	for c.history.classOf[p] != c {
		p--
	}
	own := c.history.newPartitionSetCoverage(p, ownerChangeEpochs)
	invariants.Check(slices.Equal(own.covered, c.covered), "archive-covers",
		"partition %d is covered at %v, but its class at %v", p, own.covered, c.covered)
}

// assertQuorumUploadedLogsUpTo asserts that a read quorum of the owners has uploaded its log up to the given restorable time.
// Otherwise the remaining owners could have acknowledged a write that the archive lacks.
func (c *partitionSetCoverage) assertQuorumUploadedLogsUpTo(at int64) {
	hasQuorum := at == c.history.bootstrappedAt
	for i, t := range c.intervals {
		isOver := i+1 < len(c.intervals) && c.intervals[i+1].followsPrevious && c.intervals[i+1].began <= at
		if at < t.began || isOver {
			continue
		}
		isSilent := func(owner int32) bool {
			return !slices.ContainsFunc(c.history.chains[t.epoch.Members[owner].UID], func(ch *logSegmentChain) bool {
				return ch.last.Through >= at || ch.timeNodeEnteredEpoch(t.next) < never
			})
		}
		hasQuorum = hasQuorum || !hasMajorityInAnyOwnerSet(restore.QuorumGroups(t.epoch.Ring, c.partition), isSilent)
	}
	invariants.Check(hasQuorum, "archive-covers", "partition %d is covered at %d, which the tails of a majority do not reach",
		c.partition, at)
}

// assertReportedTimeIsRestorable checks a shortcut that the archive's status takes. The status calls a time
// restorable once a read quorum of owners is fully archived up to that time. The exact computation, c.covered, must
// agree.
func (c *partitionSetCoverage) assertReportedTimeIsRestorable() {
	if len(c.intervals) == 0 {
		return
	}
	e := c.intervals[len(c.intervals)-1].epoch
	caughtUp := c.history.OwnersArchivedWithoutGaps(c.partition)
	lastChange := c.history.LastCoverageChangeTime()
	groups := slices.Concat(restore.QuorumGroups(e.Ring, c.partition), restore.QuorumGroups(e.Target(), c.partition))
	for _, uid := range caughtUp {
		at := c.history.LastLogSegment(uid).Through
		isBehind := func(owner int32) bool {
			other := e.Members[owner].UID
			return !slices.Contains(caughtUp, other) || c.history.LastLogSegment(other).Through < at
		}
		if at >= lastChange && !hasMajorityInAnyOwnerSet(groups, isBehind) {
			invariants.Check(c.covered.contains(at), "archive-covers",
				"the owners %x count for partition %d and have reached %d, but it is covered at %v", caughtUp, c.partition, at, c.covered)
		}
	}
}

// hasMajorityInAnyOwnerSet reports whether the matching owners form a majority in at least one of the given sets of owners.
func hasMajorityInAnyOwnerSet(ownerSets [][]int32, matches func(owner int32) bool) bool {
	return slices.ContainsFunc(ownerSets, func(owners []int32) bool {
		others := slices.DeleteFunc(slices.Clone(owners), matches)
		return len(owners)-len(others) >= replica.Majority(len(owners))
	})
}

// assertDeletesAreSafe asserts the pruning invariants by comparing c with the catalog that will remain after the objects
// are deleted.
func (p *Pruner) assertDeletesAreSafe(c *Catalog, objects []string, keepFrom int64) {
	if len(objects) == 0 {
		return
	}
	toDelete := map[string]bool{}
	for _, name := range objects {
		toDelete[name] = true
	}
	isDeleted := func(u *Upload) bool { return toDelete[u.String()] }
	for _, u := range c.uploads {
		for i := range u.Parts {
			invariants.Check(isDeleted(u) || !toDelete[u.partName(i).String()], "archive-keeps",
				"part %d of %v is deleted, but its head is not", i, u.Name)
		}
	}
	for _, n := range c.compactedSegments {
		isReplaced := slices.ContainsFunc(c.uploads, func(compacted *Upload) bool { return compacted.supersedes(n) && p.verified[compacted.Name] != 0 })
		invariants.Check(isReplaced || !toDelete[n.String()], "archive-keeps",
			"%v is deleted, but no compacted tail that includes it was verified", n)
	}
	if !slices.ContainsFunc(c.uploads, isDeleted) {
		return
	}

	left := c.withoutUploads(isDeleted)
	for _, f := range left.Defects {
		invariants.Check(len(c.Defects) > 0 || left.IsDefectHarmless(f), "archive-keeps", "after pruning, %s", f.text)
	}
	// Check that the retention period stays restorable using only the base backups that the pruner has verified.
	// Any other base backup may be corrupt.
	proven := c.withoutUploads(func(u *Upload) bool { return isDeleted(u) || (u.Kind == BaseBackup && p.verified[u.Name] == 0) })
	for i, h := range c.Histories {
		from := keepFrom
		if i == len(c.Histories)-1 {
			from = min(from, h.Covered.LatestTime())
		}
		h.assertRestorableAfterPruning(proven.History(h.Cluster), from, isDeleted)
	}
}

// withoutUploads predicts what would remain restorable if the uploads selected by isGone were deleted. It returns a
// new catalog that is built from the other uploads.
func (c *Catalog) withoutUploads(isGone func(*Upload) bool) *Catalog {
	left := new(Catalog)
	left.buildHistories(slices.DeleteFunc(slices.Clone(c.uploads), isGone))
	return left
}

// assertRestorableAfterPruning asserts that a restore to any time t >= from gives the same result before and after
// pruning. afterPruning is what will remain of h, and may be nil.
func (h *History) assertRestorableAfterPruning(afterPruning *History, from int64, isDeleted func(*Upload) bool) {
	kept := h.Covered.Since(from)
	if kept == nil {
		return
	}
	var covered Spans
	if afterPruning != nil {
		covered = afterPruning.Covered
	}
	invariants.Check(covered.containsAll(kept), "archive-keeps", "cluster %s is to keep %v, but the bases that stay and were read cover %v",
		h.Cluster, kept, covered)
	if afterPruning == nil {
		return
	}
	// Pruning selects uploads by the times in their names, whereas a restore selects them by their records'
	// timestamps. Check that pruning still deletes nothing that a restore would read.
	for _, c := range afterPruning.classes {
		// Visit the base backups newest first, as a restore does. Only times in the retention period matter. Skip a
		// backup if it can restore nothing beyond what newer backups can, because no restore would choose it.
		var byNewer Spans
		for _, b := range slices.Backward(c.bases) {
			times := intersection(b.covered, kept)
			if byNewer.containsAll(times) {
				continue
			}
			byNewer = union(byNewer, times)
			for _, s := range h.classOf[c.partition].uploadsToReplay(&b, times.LatestTime()) {
				invariants.Check(!isDeleted(s.Upload), "archive-keeps",
					"%v is deleted, but has records above the horizon %d of a base that readers take", s.Name, TimestampToMillis(b.horizon))
			}
		}
	}
}

// assertSegmentsContiguous asserts that the log segments to compact follow each other without a gap. The output is
// named after their whole time span, and would hide a gap.
func assertSegmentsContiguous(segments []*Upload) {
	for i, next := range segments[1:] {
		invariants.Check(next.Stream == segments[i].Stream && next.From <= segments[i].Through, "archive-covers",
			"a compacted tail hides the gap between %v and %v", segments[i].Name, next.Name)
	}
}
