package archive

import "slices"

// This file tells a node which incremental backups would fill the gaps in its archived log. It only gives advice:
// chain.go decides what an uploaded backup is worth.

// A LogGap describes the next incremental backup that a node should upload for a partition.
type LogGap struct {
	// Stream is the interrupted log stream. The backup may continue it at any time in Archived.
	Stream   uint64
	Archived Span
	// Epoch is the epoch that the backup must name. It lies in the ownership interval whose writes are missing,
	// which may have ended since.
	Epoch uint64
}

// A LogPosition is a point in a node's archived log, and the epoch that the node was in.
type LogPosition struct {
	Stream  uint64
	Through int64
	Epoch   uint64
}

// LogGapFunc returns a memoizing function that finds the oldest gap in a node's log that the node can fill for
// partition p. The node has retained its tombstones since pin, and last is its newest log segment. ownersSince is
// the epoch in which p got its owners, as far as the node knows. The zero LogGap means that there is no such gap.
func (h *History) LogGapFunc(pin LogPosition, last *Upload) func(p int, ownersSince uint64) LogGap {
	chains := h.chainsBetween(pin, last)
	type question struct {
		class       *partitionClass
		ownersSince uint64
	}
	answers := map[question]LogGap{}
	return func(p int, ownersSince uint64) LogGap {
		q := question{h.classOf[p], ownersSince}
		gap, known := answers[q]
		if known || len(chains) < 2 {
			return gap
		}
		for _, t := range q.class.intervalsOwnedThroughout(last.UID, pin.Epoch, ownersSince) {
			gap = q.class.findLogGap(chains, &t)
			if gap != (LogGap{}) {
				break
			}
		}
		answers[q] = gap
		return gap
	}
}

// chainsBetween returns a node's chains from the one that reaches pin to the one that reaches last, or nil.
func (h *History) chainsBetween(pin LogPosition, last *Upload) []*logSegmentChain {
	first := h.indexOfChain(last.UID, pin.Stream, pin.Through)
	end := h.indexOfChain(last.UID, last.Stream, last.Through)
	if first < 0 || end < first {
		return nil
	}
	return h.chains[last.UID][first : end+1]
}

func (h *History) indexOfChain(uid, stream uint64, through int64) int {
	return slices.IndexFunc(h.chains[uid], func(ch *logSegmentChain) bool {
		return ch.last.Stream == stream && ch.last.Through >= through
	})
}

// HasWholeStream reports whether the archive has the stream of the given log segment from its beginning to that
// segment.
func (h *History) HasWholeStream(last *Upload) bool {
	i := h.indexOfChain(last.UID, last.Stream, last.Through)
	return i >= 0 && h.chains[last.UID][i].first.From <= last.StreamBegan
}

// intervalsOwnedThroughout returns the intervals from the one that contains the epoch from to the one that begins
// with the epoch lastFirst. It returns nil unless the node is known to have been an owner all that time. Otherwise
// the node may have dropped the records that it logged, or have received records without their tombstones.
func (c *partitionClass) intervalsOwnedThroughout(uid, fromEpoch, toEpoch uint64) []ownershipInterval {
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

// findLogGap returns the gap that hides some of a node's writes of the interval t, or the zero LogGap. It assumes
// that nothing is missing before the first of the node's chains.
func (c *partitionClass) findLogGap(chains []*logSegmentChain, t *ownershipInterval) LogGap {
	current := chains[len(chains)-1]
	// complete holds the chains before which none of the node's writes of t are missing.
	var complete []*logSegmentChain
	for i, ch := range chains {
		continuesCompleteChain := func(u *Upload) bool {
			reaches := func(earlier *logSegmentChain) bool { return earlier.reachesStartOfIncrementalBackup(u) }
			return ch.spansBackup(u, t) && u.rangeContainingPartition(c.partition).FillsLogGap &&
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

// ownersWithCompleteLog returns the owners that have archived everything that they logged since the last change of
// owners. It returns nil if the archive may have missed that change.
func (c *partitionClass) ownersWithCompleteLog(b *baseBackup) []uint64 {
	t := &c.intervals[len(c.intervals)-1]
	if !t.followsPrevious {
		return nil
	}
	held, logged := c.fullyArchivedTimesPerOwner(t, b, assumeNothing)
	return c.caughtUpOwners(t, held, logged, true)
}
