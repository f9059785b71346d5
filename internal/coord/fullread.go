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

// This file handles reads whose read repair fails because disks are full. The last owner with free space may store
// a write that the other owners refuse. A read that finds this record first tries a quorum without that owner.
// Failing that, it re-proposes the record through Paxos, which full owners accept. That is the last resort, because
// it uses the space reserved for deletes (rule: refused-write-back).

// refusedRepairState tracks the holders of a record whose read repair the other owners refused.
type refusedRepairState struct {
	holders         ownerUIDs // excluded from the next attempt
	exclusionFailed bool      // an attempt without the holders has failed
}

// tryExcludeHolders records the owners that hold a record whose read repair was refused. It reports whether the
// read can be retried without these owners.
func (l *refusedRepairState) tryExcludeHolders(targets []cluster.Target, need replica.Need, holders uint64) bool {
	known := maskOfUIDs(targets, l.holders)
	l.holders = uidsOf(targets, known|holders)
	someAreNew := holders&^known != 0
	if someAreNew && !l.exclusionFailed && l.holders.excludableUIDs(targets, need) != nil {
		return true
	}
	l.holders = nil
	return false
}

// A fullDiskBypass retries a read once without the owners whose volumes are full. The other owners usually have
// the record, whereas a read repair could wait for a sync on every read.
type fullDiskBypass struct {
	full  ownerUIDs // nil unless the next attempt bypasses these owners
	taken bool
}

// tryExcludeFullOwners makes the next attempt bypass the full owners, if one of them lacks the record and the others suffice.
// It reports whether it did.
func (d *fullDiskBypass) tryExcludeFullOwners(targets []cluster.Target, need replica.Need, holders uint64) bool {
	full := maskWhere(targets, func(t cluster.Target) bool { return t.Full })
	if d.taken || full&^holders == 0 || !need.Possible(full|targetsToAvoid(targets, need), len(targets)) {
		return false
	}
	d.full = uidsOf(targets, full)
	d.taken = true
	return true
}

// endBypass must be called after each attempt. It reports whether that attempt bypassed the full owners.
func (d *fullDiskBypass) endBypass() bool {
	was := d.full != nil
	d.full = nil
	return was
}

// isReadRepairRefused reports whether a read repair failed because owners are full or read-only.
func isReadRepairRefused(err error, f *Failure) bool {
	refuses := func(r ReplicaError) bool { return errs.Is(r.Err, errs.NoSpace, errs.ReadOnly) }
	return err == errs.Partial && slices.ContainsFunc(f.Replicas, refuses)
}

// fallBackToPaxosIfDiskFull returns stepBallot if a read repair failed on full disks and reproposalBudget still allows
// re-proposing the record through Paxos. Otherwise it returns stepFail and the given error.
func (c *Coordinator) fallBackToPaxosIfDiskFull(f *Failure, out *readResult, refusal error) (readStep, error) {
	isFull := func(r ReplicaError) bool { return errors.Is(r.Err, errs.NoSpace) }
	if !slices.ContainsFunc(f.Replicas, isFull) || !c.store.Place().Strong() {
		return stepFail, refusal
	}
	limit := minReproposalBytes + min(int64(c.store.Engine().Metrics().HotBytes)/reproposalBudgetDivisor, maxExtraReproposalBytes)
	allowed := c.reproposalBudget.trySpend(c.cluster.View().FullSince, int64(len(f.Key)+len(out.Value)+reproposalOverheadBytes), limit)
	if !allowed {
		return stepFail, refusal
	}
	// At levels above Quorum, make the Paxos prepare ask all live owners. Such a read must return even a record
	// that only one owner holds, which a majority could miss.
	out.repairRefused = f.Level != Quorum && f.Level != Strong
	return stepBallot, nil
}

const (
	// While volumes are full, a node's reads may write minReproposalBytes bytes of no-ops, plus 1/reproposalBudgetDivisor of
	// its stored bytes, up to maxExtraReproposalBytes. The engine reserves about 5% of its table size for deletes.
	minReproposalBytes      = 128 << 10
	reproposalBudgetDivisor = 256
	maxExtraReproposalBytes = 32 << 20
	// reproposalOverheadBytes estimates the stored size of a Paxos no-op, excluding its key and value.
	reproposalOverheadBytes = 100
)

// A reproposalBudget limits the bytes that reads write to full disks by re-proposing records through Paxos. With one
// owner down, reads would otherwise copy everything that a full owner has missed, and use up the space reserved for
// deletes.
type reproposalBudget struct {
	sync.Mutex
	fullSince time.Time // see cluster.View
	bytes     int64
}

// trySpend charges bytes to the budget, and returns false if it was already exhausted. The budget resets when
// fullSince changes.
func (r *reproposalBudget) trySpend(fullSince time.Time, bytes, limit int64) bool {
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

// requireAllLiveTargets extends need to require an answer from every live target.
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

// includesRecord reports whether merging record into set would leave set unchanged.
func includesRecord(set vclock.Set, record replica.Record) bool {
	other, err := record.Set()
	return err == nil && vclock.Join(set, other).Equal(set)
}
