package archive

import (
	"slices"
	"time"
)

// This file computes the points in time to which one owner's data can be restored. coverage.go describes the model,
// and combines the results of all owners.

// A logSegmentChain is a sequence of one node's log segments without a gap. It contains everything that the node
// logged from first.From through last.Through. A crash, a full buffer or a lost object ends a chain, and pruning
// shortens it at the front.
type logSegmentChain struct {
	first, last *Upload
	// markers lists the epochs that the node was in, in ascending order. It is never empty.
	markers []EpochMarker
}

// timeNodeEnteredEpoch returns when the node first reached at least the given membership epoch. If it did not do so
// during these log segments, the result is infinity (the constant never).
func (c *logSegmentChain) timeNodeEnteredEpoch(epoch uint64) (unixMillis int64) {
	if i := slices.IndexFunc(c.markers, func(m EpochMarker) bool { return m.Epoch >= epoch }); i >= 0 {
		return c.markers[i].Time
	}
	return never
}

// coversDurationOfBackup reports whether this chain contains the writes that arrived while the given backup was
// running. The backup must also have been taken in t, a period in which the partition's owners did not change.
func (c *logSegmentChain) coversDurationOfBackup(backup *Upload, t *ownershipInterval) bool {
	duringChain := backup.Stream == c.first.Stream && c.first.From <= backup.From && backup.Through <= c.last.Through
	return duringChain && t.first <= backup.Epoch && backup.Epoch < t.next
}

// coversStartOfIncremental reports whether the given incremental backup starts at a time within this chain
// of log segments, so that no write falls between the two.
func (c *logSegmentChain) coversStartOfIncremental(incremental *Upload) bool {
	return c.first.Stream == incremental.GapStream && c.first.From <= incremental.GapFrom && incremental.GapFrom <= c.last.Through
}

// An idleNodeAssumption says for how long after its last uploaded log segment a node is assumed to have had no
// writes.
type idleNodeAssumption int

const (
	// assumeNothing means that the node may have had writes at any time after its last log segment.
	assumeNothing idleNodeAssumption = iota
	// assumeStillIdle assumes that an idle node stays idle until its next heartbeat.
	assumeStillIdle
	// assumeStillIdleOrClosed is like assumeStillIdle, and also assumes that a closed node stays closed.
	assumeStillIdleOrClosed
)

// logCompleteUntil returns the time up to which the log segments in ch contain all of their node's writes. This is
// later than the last segment if the node is assumed to have stayed idle or shut down.
func (h *History) logCompleteUntil(ch *logSegmentChain, assumed idleNodeAssumption) (unixMillis int64) {
	last := ch.last
	switch {
	case last.Closed && assumed == assumeStillIdleOrClosed && last == h.LastLogSegment(last.UID):
		return never
	case last.Idle && assumed != assumeNothing && last == h.LastLogSegment(last.UID):
		return last.Through + (Heartbeat + time.Minute).Milliseconds()
	}
	return last.Through
}

// earliestRestorableTimes holds the earliest points in time to which one node's data can be restored:
//   - held applies to everything on the node's disk.
//   - logged applies only to the writes that the node has received since the partition's owners changed.
//
// Both are Unix milliseconds, or the constant never if there is no such time.
type earliestRestorableTimes struct{ held, logged int64 }

// restorableTimesOfOwner returns the points in time to which one owner's data can be restored, using the base
// backup b and the owner's own uploads. t is a period in which the partition's owners did not change. There are two
// results:
//   - held applies to everything on the owner's disk.
//   - logged applies only to the writes that the owner received during t. It is a superset of held.
func (c *partitionSetCoverage) restorableTimesOfOwner(
	uid uint64, t *ownershipInterval, b *baseBackup, assumed idleNodeAssumption,
) (held, logged Spans) {
	var starts []earliestRestorableTimes // one for each chain visited so far
	wasInInterval := false
	for _, ch := range c.history.chains[uid] {
		from := earliestRestorableTimes{held: c.nodeRestorableSince(ch, t, b), logged: never}

		// If the log began before the owners changed, it contains all of the node's writes since the change. That
		// is not true if an earlier log shows the same change, because the node was then rolled back:
		//
		//   1. Node A's directory is copied. The owners change, and A acknowledges a write that it does not upload.
		//   2. A is restarted from the copy, and begins a new log in the epoch before the change.
		//   3. A learns of the change again. The new log looks complete, but lacks the write.
		//
		// TestAnOwnerThatEntersATermTwiceDoesNotCountByItsSecondChain reproduces this.
		if ch.markers[0].Epoch < t.first && !wasInInterval {
			from.logged = 0
		}
		wasInInterval = wasInInterval || ch.timeNodeEnteredEpoch(t.first) < never

		from = c.earliestRestorableAfterGap(from, ch, t, starts)
		starts = append(starts, from)

		through := c.history.logCompleteUntil(ch, assumed)
		if ch.timeNodeEnteredEpoch(t.next) < never {
			// This chain continues past the next change of owners, so it includes the node's last write before that
			// change. The writes up to that point stay restorable forever, even if the log has gaps later.
			through = never
		}
		held = union(held, spanBetween(from.held, through))
		logged = union(logged, spanBetween(min(from.held, from.logged), through))
	}
	return held, logged
}

// nodeRestorableSince returns the earliest time for which all of a node's records can be rebuilt from these
// uploads:
//   - the base backup b,
//   - the node's log segments ch, and
//   - the backups that the node took during those segments.
//
// If there is no such time, it returns infinity (the constant never).
func (c *partitionSetCoverage) nodeRestorableSince(ch *logSegmentChain, t *ownershipInterval, b *baseBackup) (unixMillis int64) {
	since := int64(never)
	// The base backup has every write up to the time b.horizon. If the node was already an owner and logging before
	// that time, the backup and the log overlap, and together contain all of the node's writes.
	if ch.timeNodeEnteredEpoch(t.first) < TimestampToMillis(b.horizon) {
		since = ch.first.From
	}
	if b.upload != nil && ch.coversDurationOfBackup(b.upload, t) {
		since = min(since, b.ended)
	}
	// Use an incremental backup only if it starts at or before b.horizon, up to which the base backup is complete.
	// Otherwise the writes in between may be in neither:
	//
	//   1. A uploads a base backup that is complete up to time 10, and nothing after that.
	//   2. At 15 the owners acknowledge a write, which none of them uploads.
	//   3. B and C upload incremental backups that start at 20. No upload has the write.
	//
	// TestAPatchCountsOnlyForABaseWhoseHorizonItReaches reproduces this.
	for _, incremental := range c.incrementals {
		if ch.coversDurationOfBackup(incremental, t) && incremental.rangeContainingPartition(c.partition).Horizon <= b.horizon {
			since = min(since, incremental.Through)
		}
	}
	return since
}

// earliestRestorableAfterGap returns the earliest restorable times after a gap in a node's archived log. It takes
// into account the incremental backups that contain the changes made during the gap. The parameters are:
//   - from: the times to return if no backup fills the gap.
//   - ch: the log segments that follow the gap.
//   - earlier: this function's results for the node's previous chains of log segments.
//
// Times within a gap still cannot be restored from this node's uploads:
//
//  1. A's archived log reaches time 20. A logs a write at 25, overwrites it at 28, and crashes.
//  2. At 40 A uploads an incremental backup that includes its changes since 20 (rule: archive-pin).
//  3. The backup has the second write and not the first, and does not record when either was logged.
//
// TestAPatchBridgesAGapFromItsEndOn reproduces this.
func (c *partitionSetCoverage) earliestRestorableAfterGap(
	from earliestRestorableTimes, ch *logSegmentChain, t *ownershipInterval, earlier []earliestRestorableTimes,
) earliestRestorableTimes {
	chains := c.history.chains[ch.first.UID]
	for _, incremental := range c.incrementals {
		if !ch.coversDurationOfBackup(incremental, t) || !incremental.rangeContainingPartition(c.partition).FillsLogGap {
			continue
		}
		for i, before := range earlier {
			if chains[i].coversStartOfIncremental(incremental) {
				// This backup fills the gap. The node's data is restorable once the backup has finished and the
				// data from before the gap is restorable too. If several backups fill the gap, use the one that
				// gives the earliest time.
				from.held = min(from.held, max(before.held, incremental.Through))
				from.logged = min(from.logged, max(before.logged, incremental.Through))
			}
		}
	}
	return from
}
