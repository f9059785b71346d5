package archive

import "slices"

// This file finds the gaps in a node's archived log that incremental backups could fill. The result only guides
// uploads. The code in chain.go decides independently which times are restorable.

// A LogGap describes a break in a node's archived log, which the node should fill with an incremental backup.
type LogGap struct {
	// Stream identifies the sequence of log segments that broke off.
	Stream uint64
	// Archived is the time span of the log segments before the gap. To fill the gap, an incremental backup must
	// start at a time within this span, and include all changes after that time.
	Archived Span
	// Epoch identifies who owned the partition during the gap: it is a membership epoch with those owners. The
	// backup that fills the gap records it in its header.
	Epoch uint64
}

// A LogPosition is a point in a node's archived log, and the epoch that the node was in.
type LogPosition struct {
	Stream  uint64
	Through int64
	Epoch   uint64
}

// NewLogGapFinder returns a function that searches a node's archived log for gaps, and caches its results. Given a
// partition p, the function returns the oldest gap that an incremental backup of p can fill, or the zero LogGap.
// ownersSince is the epoch in which the node last saw p's owners change.
//
// The search covers the log from searchFrom to newestSegment. The node must have retained all tombstones since
// searchFrom.
func (h *History) NewLogGapFinder(searchFrom LogPosition, newestSegment *Upload) func(p int, ownersSince uint64) LogGap {
	chains := h.logSegmentChainsBetween(searchFrom, newestSegment)
	type cacheKey struct {
		class       *partitionSetCoverage
		ownersSince uint64
	}
	answers := map[cacheKey]LogGap{}
	return func(p int, ownersSince uint64) LogGap {
		q := cacheKey{h.classOf[p], ownersSince}
		gap, known := answers[q]
		if known || len(chains) < 2 {
			return gap
		}
		for _, t := range q.class.intervalsIfOwnedThroughout(newestSegment.UID, searchFrom.Epoch, ownersSince) {
			gap = q.class.findLogGap(chains, &t)
			if gap != (LogGap{}) {
				break
			}
		}
		answers[q] = gap
		return gap
	}
}

// logSegmentChainsBetween returns a node's gapless runs of log segments, from the run with the given start position
// to the run with the given last segment. It returns nil if either run is missing.
func (h *History) logSegmentChainsBetween(start LogPosition, last *Upload) []*logSegmentChain {
	first := h.indexOfSegmentChain(last.UID, start.Stream, start.Through)
	end := h.indexOfSegmentChain(last.UID, last.Stream, last.Through)
	if first < 0 || end < first {
		return nil
	}
	return h.chains[last.UID][first : end+1]
}

func (h *History) indexOfSegmentChain(uid, stream uint64, through int64) int {
	return slices.IndexFunc(h.chains[uid], func(ch *logSegmentChain) bool {
		return ch.last.Stream == stream && ch.last.Through >= through
	})
}

// HasAllLogSegmentsUpTo reports whether the archive has the given log segment and all earlier segments of the same
// stream.
func (h *History) HasAllLogSegmentsUpTo(last *Upload) bool {
	i := h.indexOfSegmentChain(last.UID, last.Stream, last.Through)
	return i >= 0 && h.chains[last.UID][i].first.From <= last.StreamBegan
}

// intervalsIfOwnedThroughout splits the partition's history at each change of owners. It returns the intervals from
// the one that contains fromEpoch to the one that begins at toEpoch. The node uid must be known to have been an
// owner throughout; otherwise the result is nil.
//
// Only such a node can fill a gap in its archived log from its disk. A node that lost the partition may have
// dropped its records, and a node that gained it may have received the data without the tombstones.
func (c *partitionSetCoverage) intervalsIfOwnedThroughout(uid, fromEpoch, toEpoch uint64) []ownershipInterval {
	first := slices.IndexFunc(c.intervals, func(t ownershipInterval) bool { return t.first <= fromEpoch && fromEpoch < t.next })
	last := slices.IndexFunc(c.intervals, func(t ownershipInterval) bool { return t.first == toEpoch })
	if first < 0 || last < first {
		return nil
	}
	intervals := c.intervals[first : last+1]
	for i, t := range intervals {
		isOwner := slices.Contains(c.ownerUIDs(t.epoch, t.epoch.Ring), uid)
		if !isOwner || t.forced || (i > 0 && !t.followsPrevious) {
			return nil
		}
	}
	return intervals
}

// findLogGap returns the first unfilled gap in a node's archived log, or the zero LogGap. It searches only t, a
// period in which the partition's owners did not change. chains holds the node's gapless runs of log segments, and
// all writes before chains[0] are assumed to be archived.
func (c *partitionSetCoverage) findLogGap(chains []*logSegmentChain, t *ownershipInterval) LogGap {
	current := chains[len(chains)-1]
	// Collect the runs of log segments that have no unfilled gap before them, oldest first. Only gaps within the
	// interval t count.
	var complete []*logSegmentChain
	for i, ch := range chains {
		continuesCompleteChain := func(u *Upload) bool {
			reaches := func(earlier *logSegmentChain) bool { return earlier.coversStartOfIncremental(u) }
			return ch.coversDurationOfBackup(u, t) && u.rangeContainingPartition(c.partition).FillsLogGap &&
				slices.ContainsFunc(complete, reaches)
		}
		if i > 0 && ch.markers[0].Epoch >= t.first && !slices.ContainsFunc(c.incrementals, continuesCompleteChain) {
			continue
		}
		if ch == current || ch.timeNodeEnteredEpoch(t.next) < never {
			return LogGap{}
		}
		complete = append(complete, ch)
	}
	source := complete[len(complete)-1]
	return LogGap{
		Stream:   source.first.Stream,
		Archived: Span{From: source.first.From, Through: source.last.Through},
		Epoch:    min(current.markers[0].Epoch, t.next-1),
	}
}

// ownersWithCompleteLog returns the owners whose logs are fully archived since the partition last changed owners.
// It returns nil if the archive may have missed another change of owners just before that one.
func (c *partitionSetCoverage) ownersWithCompleteLog(b *baseBackup) (nodeUIDs []uint64) {
	t := &c.intervals[len(c.intervals)-1]
	if !t.followsPrevious {
		return nil
	}
	held, logged := c.fullyArchivedSpansPerOwner(t, b, assumeNothing)
	return c.caughtUpOwners(t, held, logged, true)
}
