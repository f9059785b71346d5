package paxos

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A causal write below a majority may replace a value without knowing that a no-op has re-proposed it. The no-op
// copy has another dot, so a merge keeps it. Only the owner's record from before the merge shows that the value was
// replaced (rule: missed-seal).

// WithoutReplacedNoOps merges incoming with one owner's record, own, and omits the no-op copies of values that own
// has replaced. merged is valid only if dropped is true.
func WithoutReplacedNoOps(incoming, own replica.Record) (merged replica.Record, dropped bool) {
	if !own.Causal || own.Digest || !defences.MissedSeals {
		return merged, false
	}
	theirs, err := incoming.Set()
	ours, ownErr := own.Set()
	if err != nil || ownErr != nil {
		return merged, false
	}
	set := vclock.Join(theirs, ours)
	left := slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return hasReplacedReproposedValue(ours, s, theirs) })
	if len(left) == len(set.Siblings) {
		return merged, false
	}
	set.Siblings = left
	return replica.FromSet(set), true
}

// HasNoOp reports whether r holds a value that a ballot has re-proposed unchanged.
func HasNoOp(r *replica.Record) bool {
	if !r.Causal {
		return isReproposedValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value})
	}
	set, err := vclock.DecodeSet(r.Value)
	return err == nil && slices.ContainsFunc(set.Siblings, isReproposedValue)
}

// isReproposedValue reports whether s is a re-proposed value. In a new write, the last receipt names the write's own
// ballot.
func isReproposedValue(s vclock.Sibling) bool {
	end := headerLen(&s)
	if end == 0 || s.Deadline == deleteDeadline {
		return false
	}
	return end == headerBytes || binary.LittleEndian.Uint64(s.Value[end-8:]) != s.Dot.Stamp
}

// hasReplacedReproposedValue reports whether a causal write in own has certainly replaced the value of noOp, a sibling of
// incoming. The race is as follows (see TestSimTraps):
//
//  1. All owners hold a value with the dot 10. C is cut off.
//  2. A and B re-propose the value under ballot 20.
//  3. A causal put at One replaces the value at C, under the dot 30. C's history has 10 and 30, but not 20.
//  4. The no-op reaches C. A merge keeps both siblings, so the value that was replaced would be back.
//
// C's record proves the replacement: its history has the value's version, the value is gone, and a newer write is there.
// But a ballot that has lost may have removed the value as well, and then the no-op is its only copy. The result is false
// wherever that may be so. TestWithoutReplaced has a row for each such case.
func hasReplacedReproposedValue(own vclock.Set, noOp vclock.Sibling, incoming vclock.Set) bool {
	if !isReproposedValue(noOp) || own.Contains(noOp.Dot) {
		return false
	}
	h := decodeHeader(&noOp)
	// The owner must have held this exact value. All ballots share one actor, so a history with the lost ballot 15
	// also contains a version 12 that it never saw. The owner's highest ballot must therefore be the ballot that
	// last wrote the value.
	var written uint64
	if n := len(h.Receipts); n > 0 {
		written = h.Receipts[n-1].Ballot
	}
	highest := highestBallot(own.History)
	sameBallots := highest == written || (written == 0 && highest < h.Version.Stamp)
	// A value below the floor may have been removed by a losing ballot rather than by a causal write.
	belowFloor := h.Version.Less(own.Floor)
	if !sameBallots || belowFloor || !own.Contains(h.Version) {
		return false
	}
	// Any newer sibling that the no-op did not include may be the replacement. Give up if such a sibling comes from
	// a ballot, which may have lost, or lies below the no-op, where a losing ballot could still erase it.
	replaced := false
	for _, s := range own.Siblings {
		switch d := VisibleSibling(s).Dot; {
		case d.Less(h.Version):
		case d == h.Version, d.Strong():
			return false
		case hasProposedVersion(incoming, d):
		case d.Less(noOp.Dot):
			return false
		default:
			replaced = true
		}
	}
	return replaced
}

// hasProposedVersion reports whether set has a sibling that was sent under a ballot and has the version d.
func hasProposedVersion(set vclock.Set, d vclock.Dot) bool {
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() && VisibleSibling(s).Dot == d })
}

// HasMissedBallot reports whether an owner's record, theirs, includes a ballot that the causal write own lacks. It
// checks the history too, because a no-op may be gone at this owner and survive at others (rule: missed-ballot).
func HasMissedBallot(own, theirs vclock.Set) bool {
	ballot := highestBallot(theirs.History)
	if i := strongSiblingIndex(theirs); i >= 0 {
		// The version vector omits ballots below its floor, so check the sibling's dot too.
		ballot = max(ballot, theirs.Siblings[i].Dot.Stamp)
	}
	return ballot != 0 && !own.Contains(Dot(ballot))
}

// highestBallot returns the timestamp of the highest ballot that a history names, or 0.
func highestBallot(h vclock.History) uint64 {
	if i := slices.IndexFunc(h.V, vclock.Dot.Strong); i >= 0 {
		return h.V[i].Stamp
	}
	if h.Floor.Strong() {
		return h.Floor.Stamp
	}
	return 0
}
