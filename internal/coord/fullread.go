package coord

import (
	"errors"
	"math/bits"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Volumes never fill at the same instant, so the last owner with room may take writes that then fail. A read that finds
// such a record cannot write it back. It asks a quorum without that owner, which is as good as any other. If there
// is none it takes a ballot, whose seal a full volume accepts. That comes second, since it uses the room that is kept
// for deletes (rule: refused-write-back).

// unrepairableCopies is what a read knows of records that the other owners have refused.
type unrepairableCopies struct {
	holders ownerUIDs // by UID; the next attempt leaves them out
	needed  bool      // an attempt without them has failed
}

// tryExcludeHolders notes the owners that hold a refused record, and reports whether another attempt can do without them.
func (l *unrepairableCopies) tryExcludeHolders(targets []cluster.Target, need replica.Need, holders uint64) bool {
	known := maskOfUIDs(targets, l.holders)
	l.holders = uidsOf(targets, known|holders)
	someAreNew := holders&^known != 0
	if someAreNew && !l.needed && l.holders.excludeIfPossible(targets, need) != nil {
		return true
	}
	l.holders = nil
	return false
}

// A fullOwnerBypass is one attempt of a read without the full owners, of which one lacks the record. The owners with room mostly have
// it, and a write-back could wait for their syncs at every read.
type fullOwnerBypass struct {
	full  ownerUIDs // by UID; nil unless the next attempt is that one
	taken bool
}

// tryBegin reports whether the next attempt is the detour. That needs enough owners with room.
func (d *fullOwnerBypass) tryBegin(targets []cluster.Target, need replica.Need, holders uint64) bool {
	full := maskWhere(targets, func(t cluster.Target) bool { return t.Full })
	if d.taken || full&^holders == 0 || !need.Possible(full|targetsToAvoid(targets, need), len(targets)) {
		return false
	}
	d.full = uidsOf(targets, full)
	d.taken = true
	return true
}

// finishAttempt follows each attempt, and reports whether that was the detour.
func (d *fullOwnerBypass) finishAttempt() bool {
	was := d.full != nil
	d.full = nil
	return was
}

// isReadRepairRefused reports whether a write-back has failed because owners take no values.
func isReadRepairRefused(err error, f *Failure) bool {
	refuses := func(r ReplicaError) bool { return errs.Is(r.Err, errs.NoSpace, errs.ReadOnly) }
	return err == errs.Partial && slices.ContainsFunc(f.Replicas, refuses)
}

// fallBackToNoOpIfFull ends a read whose write-back was refused with a ballot, if that can help. Otherwise it gives the refusal.
func (c *Coordinator) fallBackToNoOpIfFull(f *Failure, out *readResult, refusal error) (readStep, error) {
	isFull := func(r ReplicaError) bool { return errors.Is(r.Err, errs.NoSpace) }
	if !slices.ContainsFunc(f.Replicas, isFull) || !c.store.Place().Strong() {
		return stepFail, refusal
	}
	limit := minNoOpBudget + min(int64(c.store.Engine().Metrics().HotBytes)/noOpBudgetDivisor, maxExtraNoOpBudget)
	allowed := c.noOpBudget.trySpend(c.cluster.View().FullSince, int64(len(f.Key)+len(out.Value)+noOpOverheadBytes), limit)
	if !allowed {
		return stepFail, refusal
	}
	// A level above a majority has promised what any one owner holds, which the ballot's majority may lack.
	out.repairRefused = f.Level != Quorum && f.Level != Strong
	return stepBallot, nil
}

const (
	// While volumes are full, one node's reads seal minNoOpBudget, and one part in noOpBudgetDivisor of what it stores, up to
	// maxExtraNoOpBudget. An engine keeps about a twentieth of its tables free for deletes.
	minNoOpBudget, noOpBudgetDivisor, maxExtraNoOpBudget = 128 << 10, 256, 32 << 20
	// noOpOverheadBytes is about what a seal takes beside its key and value.
	noOpOverheadBytes = 100
)

// A noOpBudget counts the seals that reads have put on full volumes. If an owner is down and a full one has missed
// much, reads would otherwise copy all of that to it, until it could not log the deletes that make room.
type noOpBudget struct {
	sync.Mutex
	fullSince time.Time // see cluster.View
	bytes     int64
}

// trySpend counts a seal, unless the limit has been reached since the volumes became full.
func (r *noOpBudget) trySpend(fullSince time.Time, bytes, limit int64) bool {
	r.Lock()
	defer r.Unlock()
	if !fullSince.Equal(r.fullSince) {
		r.fullSince = fullSince
		r.bytes = 0
	}
	if r.bytes >= limit {
		return false
	}
	r.bytes += bytes
	return true
}

// requireAllLiveTargets gives a need that takes the answer of each target that is up, beside what need takes.
func requireAllLiveTargets(need replica.Need, targets []cluster.Target) replica.Need {
	var all, up uint64
	for i, t := range targets {
		all |= 1 << i
		if !t.Down {
			up |= 1 << i
		}
	}
	groups := slices.Clone(need.Groups)
	if len(groups) == 0 {
		groups = append(groups, replica.Group{Of: all, Count: need.Count})
	}
	return replica.Need{Groups: append(groups, replica.Group{Of: up, Count: bits.OnesCount64(up)})}
}

// includesRecord reports whether a record adds nothing to a set.
func includesRecord(set vclock.Set, record replica.Record) bool {
	other, err := record.Set()
	return err == nil && vclock.Join(set, other).Equal(set)
}
