package archive

import (
	"slices"
	"time"
)

// This file computes the times at which one owner's data is archived. coverage.go describes the model and combines
// the owners.

// A logSegmentChain is a sequence of one node's log segments without a gap. It contains everything that the node
// logged from first.From through last.Through. A crash, a full buffer or a lost object ends a chain, and pruning
// shortens it at the front.
type logSegmentChain struct {
	first, last *Upload
	// markers lists the epochs that the node was in, in ascending order. It is never empty.
	markers []EpochMarker
}

// timeNodeEnteredEpoch returns when the node first entered the given epoch or a later one. It returns the constant never
// if these log segments show no such epoch.
func (c *logSegmentChain) timeNodeEnteredEpoch(epoch uint64) int64 {
	if i := slices.IndexFunc(c.markers, func(m EpochMarker) bool { return m.Epoch >= epoch }); i >= 0 {
		return c.markers[i].Time
	}
	return never
}

// spansBackup reports whether the node took the given backup entirely during this chain of log segments, and within
// the ownership interval t. If so, the chain contains the writes that arrived too late to be in the backup.
func (c *logSegmentChain) spansBackup(upload *Upload, t *ownershipInterval) bool {
	duringChain := upload.Stream == c.first.Stream && c.first.From <= upload.From && upload.Through <= c.last.Through
	return duringChain && t.first <= upload.Epoch && upload.Epoch < t.next
}

// reachesStartOfIncrementalBackup reports whether the given incremental backup starts at a time within this chain
// of log segments, so that no write falls between the two.
func (c *logSegmentChain) reachesStartOfIncrementalBackup(incremental *Upload) bool {
	return c.first.Stream == incremental.GapStream && c.first.From <= incremental.GapFrom && incremental.GapFrom <= c.last.Through
}

// An inactivityAssumption says for how long after its last uploaded log segment a node is assumed to have had no
// writes.
type inactivityAssumption int

const (
	// assumeNothing assumes nothing about the time after the last log segment.
	assumeNothing inactivityAssumption = iota
	// assumeStillIdle assumes that an idle node stays idle until its next heartbeat.
	assumeStillIdle
	// assumeStillIdleOrClosed is like assumeStillIdle, and also assumes that a closed node stays closed.
	assumeStillIdleOrClosed
)

// logCompleteUntil returns the time up to which the log segments in ch contain all of their node's writes. This is
// later than the last segment if the node is assumed to have stayed idle or shut down.
func (h *History) logCompleteUntil(ch *logSegmentChain, assumed inactivityAssumption) int64 {
	last := ch.last
	switch {
	case last.Closed && assumed == assumeStillIdleOrClosed && last == h.LastLogSegment(last.UID):
		return never
	case last.Idle && assumed != assumeNothing && last == h.LastLogSegment(last.UID):
		return last.Through + (Heartbeat + time.Minute).Milliseconds()
	}
	return last.Through
}

// coverageStartTimes records when the archive becomes complete for one node. held is the time from which it has all
// data that the node stored. logged is the time from which it has at least the writes that the node received in one
// ownership interval. A time that is not reached is the constant never.
type coverageStartTimes struct{ held, logged int64 }

// fullyArchivedTimesOfOwner returns the times at which one owner's data is fully archived, on top of the base backup b:
//   - held: the archive has every record newer than b's tombstone GC horizon that the owner stored.
//   - logged: the archive has at least the writes that the owner received during the ownership interval t. This is
//     a superset of held.
func (c *partitionClass) fullyArchivedTimesOfOwner(
	uid uint64, t *ownershipInterval, b *baseBackup, assumed inactivityAssumption,
) (held, logged Spans) {
	var starts []coverageStartTimes // one for each chain visited so far
	wasInInterval := false
	for _, ch := range c.history.chains[uid] {
		from := coverageStartTimes{held: c.storedDataArchivedSince(ch, t, b), logged: never}

		// If the node's archived log is unbroken since before the partition got this set of owners (the interval
		// t), it contains every write that the node logged in the interval. The exception is a node A that enters
		// the interval twice:
		//
		//  1. A's directory is copied. A then enters the interval, and acknowledges a write that it does not upload.
		//  2. A is started on the copy, and begins a new chain in the epoch before the interval.
		//  3. A enters the interval again. The new chain seems to span all of it, but lacks the write.
		//
		// TestAnOwnerThatEntersATermTwiceDoesNotCountByItsSecondChain reproduces this.
		if ch.markers[0].Epoch < t.first && !wasInInterval {
			from.logged = 0
		}
		wasInInterval = wasInInterval || ch.timeNodeEnteredEpoch(t.first) < never

		from = c.fillLogGapsFromBackups(from, ch, t, starts)
		starts = append(starts, from)

		through := c.history.logCompleteUntil(ch, assumed)
		if ch.timeNodeEnteredEpoch(t.next) < never {
			// The archived log reaches past the next change of owners. The node can accept no more writes under the
			// old set of owners, so the archive has all of those writes, whatever time is restored.
			through = never
		}
		held = union(held, spanBetween(from.held, through))
		logged = union(logged, spanBetween(min(from.held, from.logged), through))
	}
	return held, logged
}

// storedDataArchivedSince returns the earliest time for which all of one node's records can be restored. It assumes
// a restore from the base backup b, the node's log segments ch, and the backups that the node took meanwhile. If
// there is no such time, it returns the constant never.
func (c *partitionClass) storedDataArchivedSince(ch *logSegmentChain, t *ownershipInterval, b *baseBackup) int64 {
	since := int64(never)
	// The base backup has every write with a timestamp up to b.horizon, and newer writes were logged after that
	// time. If the node was already an owner and archiving its log by then, the backup and the log together have
	// all its records.
	if ch.timeNodeEnteredEpoch(t.first) < StampMillis(b.horizon) {
		since = ch.first.From
	}
	if b.upload != nil && ch.spansBackup(b.upload, t) {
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
		if ch.spansBackup(incremental, t) && incremental.rangeContainingPartition(c.partition).Horizon <= b.horizon {
			since = min(since, incremental.Through)
		}
	}
	return since
}

// fillLogGapsFromBackups accounts for incremental backups that make up for gaps in a node's archived log. ch is the
// log after a gap, and from says when the archive becomes complete without such backups. earlier holds those times
// for the previous stretches of the log. The result is from, or earlier times if a backup fills a gap.
//
// Times within a gap still cannot be restored from this node's uploads:
//
//  1. A's archived log reaches time 20. A logs a write at 25, overwrites it at 28, and crashes.
//  2. At 40 A uploads an incremental backup that includes its changes since 20 (rule: archive-hold).
//  3. The backup has the second write and not the first, and does not record when either was logged.
//
// TestAPatchBridgesAGapFromItsEndOn reproduces this.
func (c *partitionClass) fillLogGapsFromBackups(
	from coverageStartTimes, ch *logSegmentChain, t *ownershipInterval, earlier []coverageStartTimes,
) coverageStartTimes {
	chains := c.history.chains[ch.first.UID]
	for _, incremental := range c.incrementals {
		if !ch.spansBackup(incremental, t) || !incremental.rangeContainingPartition(c.partition).FillsLogGap {
			continue
		}
		for i, before := range earlier {
			if chains[i].reachesStartOfIncrementalBackup(incremental) {
				// The archive has all of the node's writes once two things hold: the log before the gap is
				// complete, and the incremental backup that fills the gap has finished. Keep the earliest such
				// time.
				from.held = min(from.held, max(before.held, incremental.Through))
				from.logged = min(from.logged, max(before.logged, incremental.Through))
			}
		}
	}
	return from
}
