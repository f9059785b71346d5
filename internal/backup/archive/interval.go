package archive

import (
	"slices"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// An ownershipInterval is a run of epochs during which a partition's owners stay the same. The epochs in which the
// partition is being moved form a separate interval, in which the old owners still count as the owners. coverage.go
// describes the model.
type ownershipInterval struct {
	// The interval consists of the epochs in [first, next). If it has not ended yet, next == never.
	first, next uint64
	// epoch is any one of the interval's epochs. They all give the partition the same owners.
	epoch *topology.Epoch
	// began is when the interval started: the earliest time at which any node reached the interval's first epoch or
	// a later one, according to the archived logs.
	began int64
	// followsPrevious is set if this set of owners is known to have taken over directly from the previous one.
	// Otherwise the archive may have missed a change of owners in between.
	followsPrevious bool
	// forced is set if an owner was expelled by force. The cluster may have lost acknowledged writes as a result.
	forced bool
}

// addOwnershipInterval starts a new ownership interval if the partitions' owners changed in e. It must be called in epoch
// order.
func (c *partitionSetCoverage) addOwnershipInterval(e *topology.Epoch) {
	t := ownershipInterval{first: e.Ring.Changed(c.partition), next: never, epoch: e, began: never}
	t.followsPrevious = t.first == 1
	if len(c.intervals) > 0 {
		last := &c.intervals[len(c.intervals)-1]
		if t.first <= last.first {
			return
		}
		// The owners changed in epoch t.first. If the archive has no record of the epoch before it, the archive may
		// have missed another change of owners since the previous interval.
		_, t.followsPrevious = c.history.placementByEpoch[t.first-1]
		last.next = t.first
	}
	t.forced = slices.ContainsFunc(e.Holders(c.partition), func(i int32) bool { return e.Standing(int(i)).Expelled })
	for _, chains := range c.history.chains {
		for _, ch := range chains {
			t.began = min(t.began, ch.timeNodeEnteredEpoch(t.first))
		}
	}
	c.intervals = append(c.intervals, t)
}

// invalidatesBaseBackup reports whether b is unusable from this interval on, because it was taken before the forced
// removal of an owner had finished:
//
//  1. A and B acknowledge a write, which C misses. They archive it, and are lost.
//  2. C expels them by force, and goes on without the write.
//  3. Replaying the logs on an earlier base backup would bring back a write that the cluster no longer has.
//
// TestAForcedRecoveryIsFinal in package archiver reproduces this.
func (t *ownershipInterval) invalidatesBaseBackup(b *baseBackup) bool {
	return t.forced && b.epoch < t.next
}

// timeSpansOfDefiniteOwnership returns the times at which the owners of the given interval were certainly responsible
// for the partition. It excludes any time at which later owners may already have acknowledged a write.
func (c *partitionSetCoverage) timeSpansOfDefiniteOwnership(intervalIndex int, assumed idleNodeAssumption) Spans {
	t := &c.intervals[intervalIndex]
	later := c.intervals[intervalIndex+1:]
	times := spanBetween(t.began, never)
	unknownFollows := len(later) > 0 && !later[0].followsPrevious
	if len(later) > 0 && later[0].followsPrevious {
		times = spanBetween(t.began, later[0].began-1)
	}

	// During a partition move, keep only the times at which the new owners' logs show the move still running. The
	// old owners' logs are not enough, because the old owners may learn late that the move has ended:
	//
	//   1. The partition moves from A, B and C to A, D and E.
	//   2. At time 30 D and E learn that the move has ended, and acknowledge a write. Their logs are not uploaded.
	//   3. A, B and C learn it at 50. Their logs seem complete until then, but lack the write.
	//
	// TestAMoveIsCoveredOnlyWhileItsNewOwnersWereInIt reproduces this. TestAMoveIsCoveredOnlyWhileEachCentreWasInIt
	// reproduces it for the owners in one data centre.
	mayHaveMoved := t.epoch.Moving(c.partition) && !c.wasMoveAborted(t, later)
	if mayHaveMoved || unknownFollows {
		times = intersection(times, c.timeSpansBeforeMoveEnded(t, assumed))
	}
	return times
}

// timeSpansBeforeMoveEnded returns the times at which a moving partition's new owners had certainly not taken over yet.
// t is the period of the move.
//
// For example, suppose that the logs of two of the three new owners show the move still running at time 30. The
// remaining owner cannot form a quorum alone, so until 30 no write was acknowledged without the old owners.
func (c *partitionSetCoverage) timeSpansBeforeMoveEnded(t *ownershipInterval, assumed idleNodeAssumption) Spans {
	in := map[int32]Spans{}
	for _, owner := range t.epoch.Target().Owners(c.partition) {
		var last int64
		for _, ch := range c.history.chains[t.epoch.Members[owner].UID] {
			if ch.markers[0].Epoch < t.next {
				last = max(last, min(c.history.logCompleteUntil(ch, assumed), ch.timeNodeEnteredEpoch(t.next)))
			}
		}
		in[owner] = spanBetween(0, last)
	}
	return c.spansArchivedByReadQuorum(t.epoch.Target(), in)
}

// wasMoveAborted reports whether the archive shows that the partition move during t was canceled, leaving the old
// owners in place. A move that still appears to be running does not count: the new owners may have completed it
// without the old owners' knowledge.
func (c *partitionSetCoverage) wasMoveAborted(t *ownershipInterval, later []ownershipInterval) bool {
	from := c.ownerUIDs(t.epoch, t.epoch.Ring)
	to := c.ownerUIDs(t.epoch, t.epoch.Target())
	for _, next := range later {
		if !next.followsPrevious || !slices.Equal(from, c.ownerUIDs(next.epoch, next.epoch.Ring)) {
			return false
		}
		if !slices.Equal(to, c.ownerUIDs(next.epoch, next.epoch.Target())) {
			return true
		}
	}
	return false
}

// ownerUIDs returns the sorted UIDs of the owners of c.partition in r, which is e's current or target ring.
func (c *partitionSetCoverage) ownerUIDs(e *topology.Epoch, r *ring.Ring) (uids []uint64) {
	for _, owner := range r.Owners(c.partition) {
		uids = append(uids, e.Members[owner].UID)
	}
	slices.Sort(uids)
	return uids
}
