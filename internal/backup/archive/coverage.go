package archive

import (
	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// This file computes which times the archive covers, that is, can restore (rule: archive-covers). It uses only
// headers in memory.
//
// To restore a partition to the time T, a base backup is merged with the records that the owners had logged by T
// and that are newer than the backup's tombstone GC horizon.
//
// The partition's history is divided into ownership intervals, which are periods without a change of owners
// (interval.go). A write is acknowledged once a majority of the owners has logged it, so every read quorum of that
// interval's owners has the write. For each owner and interval, the archive may contain either of the following
// (chain.go):
//
//	held    everything that the owner held above the horizon, including data from earlier intervals
//	logged  everything that the owner logged in this interval, but possibly nothing from earlier intervals
//
// No write of an interval, or of the intervals before it, is missing at T if
//
//	a read quorum has archived what it held at T, or
//	a read quorum has archived what it had logged by T, and no write of the earlier intervals is missing.
//
// Three terms build on this condition:
//   - A base backup is complete at T if no write is missing at T, in the interval that contains T or an earlier
//     one.
//   - A base backup covers T if it is complete at T and was taken by then. The cluster can be restored to T if each
//     partition has such a backup.
//   - An owner is caught up, or counts for a base backup, if its next log segments will help to keep that backup
//     complete.
//
// One function decides what an owner has archived, and everything else follows from its result:
//
//	restorableTimesOfOwner
//	 ├─ spansArchivedByReadQuorum ── spansWithNoWriteMissing ── baseBackup.covered  for restores and pruning
//	 └─ caughtUpOwners ── baseBackup.caughtUpOwners                           for the status
//
// So any change to which owners count belongs in restorableTimesOfOwner. If that function uses more facts about a
// partition, History.hashPartitionHistory must hash them, or assertSameRestorableTimes fails.
// assertReportedTimeIsRestorable fails if the two branches disagree. No assertion can see which writes a gap has
// lost, so each race below names a test that reproduces it, and TestSimArchive compares restores with the writes.
//
// Invariants:
//   - Coverage is conservative. Any write that may be hidden by a gap in a log, an interval without log segments or
//     a silent owner is treated as missing.
//   - Each base backup is evaluated separately. An owner may count for one and not for another, so owners that count
//     for different base backups do not form a quorum (TestOwnersThatCountForDifferentBasesDoNotAddUp in package
//     archiver).
//   - A partitionSetCoverage applies to all its partitions. So History.hashPartitionHistory must hash every fact about a
//     partition that this file, interval.go or chain.go uses.
//   - From History.LastCoverageChangeTime on, a time is covered once a read quorum of the caught-up owners has
//     archived it. The status relies on this, because it reads no objects.
//
// invariants.go checks the first invariant and the last two. In the examples in these files, A, B and C are a
// partition's owners.

// A partitionSetCoverage holds the restorable times of a set of partitions that have had the same owners and appear in
// the same backups. Such partitions can all be restored to the same times, so these times are computed once per
// set.
type partitionSetCoverage struct {
	history *History
	// partition is the first partition of the set. The restorable times are computed for it, and apply to the whole
	// set.
	partition int
	// intervals, bases and incrementals are ordered from oldest to newest.
	intervals    []ownershipInterval
	bases        []baseBackup
	incrementals []*Upload
	// covered holds the times to which these partitions can be restored. coveredIfIdle also includes later times,
	// assuming that a node whose last upload declared it idle has had no writes since.
	covered, coveredIfIdle Spans
}

// A baseBackup is a full snapshot of some partitions, on top of which log segments can be replayed.
type baseBackup struct {
	// upload is the backup in the bucket. It is nil if this baseBackup stands for the data with which the cluster
	// was created, which is either empty or restored from another cluster.
	upload *Upload
	// horizon is the timestamp up to which the base backup contains every write.
	horizon uint64
	// epoch is the membership epoch in which the backup was taken.
	epoch uint64
	// ended is when the backup finished, in Unix milliseconds.
	ended int64
	// complete holds each time T for which this base backup and the later uploads contain all writes acknowledged
	// by T. covered holds the same times, except those before the backup finished. The backup can be used to
	// restore only to a time in covered.
	complete, covered Spans
	// caughtUpOwners lists the UIDs of the current owners whose data is fully archived, from this base backup up to
	// their newest log segment.
	caughtUpOwners []uint64
}

// newPartitionSetCoverage computes the times to which a set of partitions can be restored. The given partition
// represents the whole set. placements lists the epochs in which the archive knows of a change of any partition's
// owners, in ascending order.
func (h *History) newPartitionSetCoverage(partition int, placements []uint64) *partitionSetCoverage {
	c := &partitionSetCoverage{history: h, partition: partition}
	for _, number := range placements {
		c.addOwnershipInterval(h.placements[number])
	}
	c.collectBackups()
	for i := range c.bases {
		b := &c.bases[i]
		b.complete, b.caughtUpOwners = c.spansWithNoWriteMissing(b, assumeNothing)
		b.covered = b.dropTimesOlderThanBackup(b.complete)
		c.covered = union(c.covered, b.covered)

		completeIfIdle, _ := c.spansWithNoWriteMissing(b, assumeStillIdle)
		c.coveredIfIdle = union(c.coveredIfIdle, b.dropTimesOlderThanBackup(completeIfIdle))
	}
	return c
}

// collectBackups collects the base and incremental backups that contain these partitions.
func (c *partitionSetCoverage) collectBackups() {
	beganEmpty := c.history.Origin.Cluster == ""
	if beganEmpty || c.history.parent != nil {
		c.bases = append(c.bases, baseBackup{ended: c.history.LogSegments[0].StreamBegan})
	}
	for _, u := range c.history.backups {
		switch x := u.rangeContainingPartition(c.partition); {
		case x == nil:
		case u.Kind == BaseBackup:
			c.bases = append(c.bases, baseBackup{upload: u, horizon: x.Horizon, epoch: u.Epoch, ended: u.Through})
		default:
			c.incrementals = append(c.incrementals, u)
		}
	}
}

// dropTimesOlderThanBackup removes the times before the base backup was taken. They cannot be restored from it,
// because it may contain later writes:
//
//  1. At time 20 a key has the value x.
//  2. At 25 the owners overwrite it with y.
//  3. At 30 A takes a base backup. A restore to time 20 from that backup would wrongly return y.
//
// TestABaseCoversNoTimeBeforeItWasRead reproduces this.
func (b *baseBackup) dropTimesOlderThanBackup(times Spans) Spans {
	if b.upload == nil {
		return times
	}
	return times.Since(b.ended)
}

// spansWithNoWriteMissing returns each time T for which the base backup b and the later uploads contain all writes
// acknowledged by T. It also returns the UIDs of the current owners whose data is fully archived up to their newest
// log segment.
func (c *partitionSetCoverage) spansWithNoWriteMissing(b *baseBackup, assumed idleNodeAssumption) (complete Spans, caughtUp []uint64) {
	if b.upload == nil {
		// The initial state is always restorable at the instant of the cluster's creation. Nothing had been written
		// yet, so no owner's log is needed.
		complete = spanBetween(max(c.history.bootstrappedAt, 1), c.history.bootstrappedAt)
	}
	// Visit the ownership intervals from oldest to newest. A time is in noneMissing if a restore to that time would
	// include all the writes that it needs from the intervals visited so far. Initially, every time qualifies.
	noneMissing := spanBetween(0, never)
	for i := range c.intervals {
		t := &c.intervals[i]
		if t.invalidatesBaseBackup(b) {
			return complete, nil
		}

		// Assume that writes are missing if the partition may have had owners that the archive does not know of:
		//
		//   1. While the bucket is unreachable, the partition gets other owners, which acknowledge a write.
		//   2. The partition moves on to A, B and C, which copy that write. The logs of step 1 are never uploaded.
		//   3. A, B and C upload their whole logs, but copied data is not logged, so the archive lacks the write.
		//
		// TestATermWithoutTailsBreaksTheSequence reproduces this.
		if !t.followsPrevious {
			noneMissing = nil
		}

		// Each change of owners begins a new interval. The logs of that interval are enough for a restore only if
		// the archive also has all writes from before the change. For example:
		//
		//   1. A and B acknowledge a write, and crash before they upload it.
		//   2. A new interval begins. The owners have the write on their disks, and do not log it again.
		//   3. Their logs span the whole new interval, but only a backup can still archive the write.
		//
		// TestANewTermDoesNotMakeUpForAGapInTheOneBefore reproduces this.
		held, logged := c.fullyArchivedSpansPerOwner(t, b, assumed)
		// Check whether the archive has every write that was acknowledged before this change of owners. If so,
		// noneMissing has no upper limit. (The constant "never" is the largest possible time.)
		earlierWritesArchived := noneMissing.contains(never)
		caughtUp = c.caughtUpOwners(t, held, logged, earlierWritesArchived)
		noneMissing = union(c.spansArchivedByReadQuorum(t.epoch.Ring, held),
			intersection(c.spansArchivedByReadQuorum(t.epoch.Ring, logged), noneMissing))
		if t.forced {
			// An owner was removed by force in this interval, so the cluster may have discarded acknowledged
			// writes. A restore could bring them back from the archive, so treat the interval as not restorable.
			noneMissing = nil
		}
		complete = union(complete, intersection(noneMissing, c.timeSpansOfDefiniteOwnership(i, assumed)))
	}
	return complete, caughtUp
}

// fullyArchivedSpansPerOwner reports which past states of each owner the archive can reproduce. Both maps are keyed
// by the owner's member index.
//   - A time T is in held if the archive can reproduce everything that was on the owner's disk at T.
//   - T is in logged if the archive has at least the writes that the owner received in the ownership interval t, up
//     to T.
func (c *partitionSetCoverage) fullyArchivedSpansPerOwner(
	t *ownershipInterval, b *baseBackup, assumed idleNodeAssumption,
) (held, logged map[int32]Spans) {
	held = map[int32]Spans{}
	logged = map[int32]Spans{}
	for _, owner := range t.epoch.Ring.Owners(c.partition) {
		held[owner], logged[owner] = c.restorableTimesOfOwner(t.epoch.Members[owner].UID, t, b, assumed)
	}
	return held, logged
}

// caughtUpOwners returns the owners whose disk contents the archive can reproduce, as of the end of their newest
// log segment. If earlierWritesArchived is set, an owner also qualifies if the archive has just the writes that the
// owner received during the ownership interval t.
func (c *partitionSetCoverage) caughtUpOwners(
	t *ownershipInterval, held, logged map[int32]Spans, earlierWritesArchived bool,
) (uids []uint64) {
	for _, owner := range t.epoch.Ring.Owners(c.partition) {
		last := c.history.LastLogSegment(t.epoch.Members[owner].UID)
		if last == nil {
			continue
		}
		if held[owner].contains(last.Through) || (earlierWritesArchived && logged[owner].contains(last.Through)) {
			uids = append(uids, last.UID)
		}
	}
	return uids
}

// spansArchivedByReadQuorum returns each time T for which the archive has the data of a read quorum of owners as of
// T. timesByOwner gives those times for each single owner. A quorum is required both overall and in each data
// centre, because fewer owners may all have missed a write:
//
//  1. A and B acknowledge a write, which C misses.
//  2. C uploads a log segment that ends after the write, and does not have it.
//  3. A and B are lost before they upload theirs.
//
// TestATimeIsCoveredOnceAReadQuorumHasArchivedIt reproduces this.
func (c *partitionSetCoverage) spansArchivedByReadQuorum(r *ring.Ring, timesByOwner map[int32]Spans) Spans {
	var ofGroups []Spans
	for _, owners := range restore.QuorumGroups(r, c.partition) {
		var each []Spans
		for _, owner := range owners {
			each = append(each, timesByOwner[owner])
		}
		ofGroups = append(ofGroups, spansCoveredByAtLeast(ReadQuorumSize(len(owners)), each...))
	}
	return intersection(ofGroups...)
}

// ReadQuorumSize returns the smallest number of owners that overlaps every majority of them.
func ReadQuorumSize(owners int) int { return owners - replica.Majority(owners) + 1 }
