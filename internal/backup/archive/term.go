package archive

import (
	"slices"

	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A ownershipInterval is a run of epochs in which a partition keeps its owners. A move is a term of its own, whose owners are the
// old ones. coverage.go has the model.
type ownershipInterval struct {
	// The term has the epochs from first to before next. next begins the next term that is known, or is never.
	first, next uint64
	// epoch is one of them.
	epoch *topology.Epoch
	// began is the earliest time at which a tail shows any node in this term or a later one.
	began int64
	// followsPrevious says that no unknown term lies before this one.
	followsPrevious bool
	// forced says that an owner is expelled, so the cluster may give acknowledged writes up.
	forced bool
}

// addInterval takes the next placement, and begins a term if the class's owners have changed in it.
func (c *partitionClass) addInterval(e *topology.Epoch) {
	t := ownershipInterval{first: e.Ring.Changed(c.partition), next: never, epoch: e, began: never}
	t.followsPrevious = t.first == 1
	if len(c.intervals) > 0 {
		last := &c.intervals[len(c.intervals)-1]
		if t.first <= last.first {
			return
		}
		// If a tail has marked the epoch just before, then its placement is known, and has made the last term.
		_, t.followsPrevious = c.history.placementByEpoch[t.first-1]
		last.next = t.first
	}
	t.forced = slices.ContainsFunc(e.Holders(c.partition), func(i int32) bool { return e.Standing(int(i)).Expelled })
	for _, chains := range c.history.chains {
		for _, ch := range chains {
			t.began = min(t.began, ch.epochEntryTime(t.first))
		}
	}
	c.intervals = append(c.intervals, t)
}

// invalidatesBase reports whether a base is of no use from this term on, since it was read before a forced recovery had ended:
//
//  1. A and B acknowledge a write, which C misses. They archive it, and are lost.
//  2. C expels them by force, and goes on without the write.
//  3. An earlier base with all tails would give a state that has the write, which the cluster never had again.
//
// TestAForcedRecoveryIsFinal in package archiver stages this.
func (t *ownershipInterval) invalidatesBase(b *baseBackup) bool { return t.forced && b.epoch < t.next }

// timesInForce gives the times at which the i-th term had begun, and no later one can have acknowledged a write.
func (c *partitionClass) timesInForce(i int, assumed tailAssumption) Spans {
	t := &c.intervals[i]
	later := c.intervals[i+1:]
	times := spanBetween(t.began, never)
	unknownFollows := len(later) > 0 && !later[0].followsPrevious
	if len(later) > 0 && later[0].followsPrevious {
		times = spanBetween(t.began, later[0].began-1)
	}

	// The new owners of a move may begin the next term before any owner whose tails are here:
	//
	//  1. The partition moves from A, B and C to A, D and E.
	//  2. At 30 D and E learn that the move has ended, and acknowledge a write. Their tails do not arrive.
	//  3. A, B and C learn it at 50. By their tails the move has lasted until then, and they have all of its writes.
	//
	// TestAMoveIsCoveredOnlyWhileItsNewOwnersWereInIt stages this, and TestAMoveIsCoveredOnlyWhileEachCentreWasInIt
	// the same for the owners of one data centre.
	mayHaveMoved := t.epoch.Moving(c.partition) && !c.wasMoveAborted(t, later)
	if mayHaveMoved || unknownFollows {
		times = intersection(times, c.timesNewOwnersInInterval(t, assumed))
	}
	return times
}

// timesNewOwnersInInterval gives the times at which a read quorum of a term's new owners had not left it. Until then the others
// are too few to acknowledge a write of the next term.
func (c *partitionClass) timesNewOwnersInInterval(t *ownershipInterval, assumed tailAssumption) Spans {
	in := map[int32]Spans{}
	for _, owner := range t.epoch.Target().Owners(c.partition) {
		var last int64
		for _, ch := range c.history.chains[t.epoch.Members[owner].UID] {
			if ch.markers[0].Epoch < t.next {
				last = max(last, min(c.history.chainEndTime(ch, assumed), ch.epochEntryTime(t.next)))
			}
		}
		in[owner] = spanBetween(0, last)
	}
	return c.timesWithReadQuorum(t.epoch.Target(), in)
}

// wasMoveAborted reports whether the later terms show that the move of t has ended without effect. They may first go on
// with the same move, and its new owners may finish it there before any old owner has heard of such a term.
func (c *partitionClass) wasMoveAborted(t *ownershipInterval, later []ownershipInterval) bool {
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

// ownerUIDs gives the owners in one of an epoch's rings, sorted.
func (c *partitionClass) ownerUIDs(e *topology.Epoch, r *ring.Ring) (uids []uint64) {
	for _, owner := range r.Owners(c.partition) {
		uids = append(uids, e.Members[owner].UID)
	}
	slices.Sort(uids)
	return uids
}
