package coord

import (
	"cmp"
	"math/bits"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// While a partition moves, a call needs its level among the old owners and among the new ones
// (rule: joint-quorum). A new owner answers reads with what it has so far, like any owner that
// is behind: the old ones have the value, and its answer proves that the move has not ended.

// sides gives the old and the new owners among the targets, a bit each.
func sides(targets []cluster.Target) (before, after uint64) {
	for i := range targets {
		if !targets[i].Incoming {
			before |= 1 << i
		}
		if !targets[i].Outgoing {
			after |= 1 << i
		}
	}
	return before, after
}

func incoming(t cluster.Target) bool { return t.Incoming }

// jointNeed is Level.need for the call f on a moving partition.
func jointNeed(f *Failure, targets []cluster.Target) (replica.Need, error) {
	before, after := sides(targets)
	switch {
	case f.reads() && !defences.OldOwners:
		before = after
	case f.stranded, f.reads() && !defences.JointReads, !f.reads() && !defences.JointWrites:
		after = before
	}
	old, err := f.Level.groups(targets, before)
	next, bad := f.Level.groups(targets, after)
	return replica.Need{Groups: append(old, next...)}, cmp.Or(err, bad)
}

// chooseJoint orders the targets so that the first ones are enough, and as few as can be, and
// gives the need in that order. Owners that stay count twice, so they come first.
func chooseJoint(f *Failure, targets []cluster.Target) ([]cluster.Target, replica.Need, error) {
	if f.Level.local() && f.reads() {
		targets = slices.DeleteFunc(targets, far)
	}
	slices.SortStableFunc(targets, func(a, b cluster.Target) int { return cmp.Compare(JointRank(&a), JointRank(&b)) })
	need, err := jointNeed(f, targets)
	if err != nil {
		return targets, need, err
	}
	var spare uint64
	for i, end := len(targets)-1, len(targets); i >= 0; i-- {
		if t := targets[i]; need.Possible(spare|1<<i, len(targets)) {
			spare |= 1 << i
			end--
			copy(targets[i:end], targets[i+1:])
			targets[end] = t
		}
	}
	need, err = jointNeed(f, targets)
	return targets, need, err
}

// JointRank orders the owners of a moving partition: those that count for both sides come first.
func JointRank(t *cluster.Target) int {
	switch {
	case t.Down || t.Slow:
		return t.Rank()
	case t.Incoming:
		return 2
	case t.Outgoing:
		return 1
	}
	return 0
}

// holdersNeeded is which of the targets must hold what a read returns: a majority if the read
// needs as many answers, else none (rule: write-back). During a move that goes for each side,
// but not for the new one if the record is settled: all old owners have it, so the pull brings it.
func holdersNeeded(targets []cluster.Target, level Level, need replica.Need, settled bool) (holders replica.Need) {
	if len(need.Groups) == 0 {
		if majority := replica.Majority(len(targets)); need.Count >= majority {
			holders.Count = majority
		}
		return holders
	}
	before, after := sides(targets)
	if settled || !defences.JointWriteBack {
		after = before
	}
	for _, side := range []uint64{before, after} {
		groups, _ := level.groups(targets, side)
		if majority := replica.Majority(bits.OnesCount64(side)); (replica.Need{Groups: groups}).Total() >= majority {
			holders.Groups = append(holders.Groups, replica.Group{Of: side, Count: majority})
		}
	}
	return holders
}
