package archive

import (
	"slices"
	"time"
)

// This file computes the times at which one owner's data is archived. coverage.go describes the model and combines
// the owners.

// A logSegmentChain is a sequence of one node's tails (log segments) without a gap. It contains everything that the node
// logged from first.From through last.Through. A crash, a full buffer or a lost object ends a chain, and pruning
// shortens it at the front.
type logSegmentChain struct {
	first, last *Upload
	// markers lists the epochs that the node was in, in ascending order. It is never empty.
	markers []EpochMarker
}

// epochEntryTime returns when the node first entered the given epoch or a later one. It returns never if the chain
// shows neither.
func (c *logSegmentChain) epochEntryTime(epoch uint64) int64 {
	if i := slices.IndexFunc(c.markers, func(m EpochMarker) bool { return m.Epoch >= epoch }); i >= 0 {
		return c.markers[i].Time
	}
	return never
}

// wasRecordingDuringBackup reports whether the node took the given base or incremental backup while this chain of log segments
// was running, and within the ownership interval t. If so, the chain contains the writes that came too late for
// that backup.
func (c *logSegmentChain) wasRecordingDuringBackup(upload *Upload, t *ownershipInterval) bool {
	duringChain := upload.Stream == c.first.Stream && c.first.From <= upload.From && upload.Through <= c.last.Through
	return duringChain && t.first <= upload.Epoch && upload.Epoch < t.next
}

// reachesStartOfIncrementalBackup reports whether this chain of log segments extends to the time at which the given incremental backup
// takes over.
func (c *logSegmentChain) reachesStartOfIncrementalBackup(patch *Upload) bool {
	return c.first.Stream == patch.GapStream && c.first.From <= patch.GapFrom && patch.GapFrom <= c.last.Through
}

// An inactivityAssumption says for how long after its last uploaded log segment a node is assumed to have had no
// writes.
type inactivityAssumption int

const (
	// asUploaded assumes nothing about the time after the last tail.
	asUploaded inactivityAssumption = iota
	// asIdle assumes that an idle node stays idle until its next heartbeat.
	asIdle
	// asClosed is like asIdle, and also assumes that a closed node stays closed.
	asClosed
)

// logCompleteUntil returns the time up to which a chain contains its node's writes, under the given assumption.
func (h *History) logCompleteUntil(ch *logSegmentChain, assumed inactivityAssumption) int64 {
	last := ch.last
	switch {
	case last.Closed && assumed == asClosed && last == h.LastTail(last.UID):
		return never
	case last.Idle && assumed != asUploaded && last == h.LastTail(last.UID):
		return last.Through + (Heartbeat + time.Minute).Milliseconds()
	}
	return last.Through
}

// fullyArchivedSince records from when a chain of log segments completes a node's archived data. From the time held,
// the archive has all data that the node stored. From the time logged, it has at least the writes that the node
// received in one ownership interval. A time that is not reached has the value never.
type fullyArchivedSince struct{ held, logged int64 }

// fullyArchivedTimesOfOwner returns the times at which one owner's data is fully archived, on top of the base backup b:
//   - held: the archive has every record newer than b's horizon that the owner stored.
//   - logged: the archive has at least the writes that the owner received during the ownership interval t. This is
//     a superset of held.
func (c *partitionClass) fullyArchivedTimesOfOwner(
	uid uint64, t *ownershipInterval, b *baseBackup, assumed inactivityAssumption,
) (held, logged Spans) {
	var starts []fullyArchivedSince // one for each chain visited so far
	wasInInterval := false
	for _, ch := range c.history.chains[uid] {
		from := fullyArchivedSince{held: c.storedDataArchivedSince(ch, t, b), logged: never}

		// A chain that began before the interval contains every write that the node logged in it, unless the node
		// enters the interval a second time:
		//
		//  1. A's directory is copied. A then enters the interval, and acknowledges a write that it does not upload.
		//  2. A is started on the copy, and begins a new chain in the epoch before the interval.
		//  3. A enters the interval again. The new chain seems to span all of it, but lacks the write.
		//
		// TestAnOwnerThatEntersATermTwiceDoesNotCountByItsSecondChain reproduces this.
		if ch.markers[0].Epoch < t.first && !wasInInterval {
			from.logged = 0
		}
		wasInInterval = wasInInterval || ch.epochEntryTime(t.first) < never

		from = c.fillLogGapsFromBackups(from, ch, t, starts)
		starts = append(starts, from)

		through := c.history.logCompleteUntil(ch, assumed)
		if ch.epochEntryTime(t.next) < never {
			// The owner has left the interval, so it logs no more writes in it.
			through = never
		}
		held = union(held, spanBetween(from.held, through))
		logged = union(logged, spanBetween(min(from.held, from.logged), through))
	}
	return held, logged
}

// storedDataArchivedSince returns the time from which the archive has all of a node's records that are newer than b's
// horizon. It considers one chain of log segments, and the backups taken during that chain. If there is no such
// time, it returns the constant never.
func (c *partitionClass) storedDataArchivedSince(ch *logSegmentChain, t *ownershipInterval, b *baseBackup) int64 {
	since := int64(never)
	// No record is logged before its timestamp. So if the chain was already recording this interval before the
	// base's horizon, it contains every record that is newer than that horizon.
	if ch.epochEntryTime(t.first) < StampMillis(b.horizon) {
		since = ch.first.From
	}
	if b.upload != nil && ch.wasRecordingDuringBackup(b.upload, t) {
		since = min(since, b.ended)
	}
	// A patch must reach down to the horizon of the base:
	//
	//  1. A uploads a base with the horizon 10, and nothing after that.
	//  2. At 15 the owners acknowledge a write, which none of them uploads.
	//  3. The horizon rises to 20, and B and C upload patches from there. Neither these nor the base have the write.
	//
	// TestAPatchCountsOnlyForABaseWhoseHorizonItReaches reproduces this.
	for _, patch := range c.patches {
		if ch.wasRecordingDuringBackup(patch, t) && patch.extentOf(c.partition).Horizon <= b.horizon {
			since = min(since, patch.Through)
		}
	}
	return since
}

// fillLogGapsFromBackups treats ch as the continuation of an earlier chain of log segments if a patch (incremental
// backup) fills the gap between them. The slice earlier holds the start times of the node's previous chains. Times
// before the end of the patch still cannot be restored from ch:
//
//  1. A's tails reach to 20. A logs a write at 25, overwrites it at 28, and crashes.
//  2. At 40 A uploads a patch of what it holds above the horizons that it had at 20 (rule: archive-hold).
//  3. The patch has the second write and not the first, and does not record when either was logged.
//
// TestAPatchBridgesAGapFromItsEndOn reproduces this.
func (c *partitionClass) fillLogGapsFromBackups(
	from fullyArchivedSince, ch *logSegmentChain, t *ownershipInterval, earlier []fullyArchivedSince,
) fullyArchivedSince {
	chains := c.history.chains[ch.first.UID]
	for _, patch := range c.patches {
		if !ch.wasRecordingDuringBackup(patch, t) || !patch.extentOf(c.partition).Bridges {
			continue
		}
		for i, before := range earlier {
			if chains[i].reachesStartOfIncrementalBackup(patch) {
				// A bridging patch takes effect once the earlier chain has started and the patch has ended. Use the
				// earliest such time.
				from.held = min(from.held, max(before.held, patch.Through))
				from.logged = min(from.logged, max(before.logged, patch.Through))
			}
		}
	}
	return from
}
