package paxos

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A causal write below a majority may replace a value whose seal it has not met. The seal has another dot, so a join
// keeps it, and nothing in the result tells that it was replaced. The record from before the join still does
// (rule: missed-seal).

// WithoutReplaced joins sealed with own, which is the record of one owner, and leaves out the seals of values that
// own has replaced. If there are none, dropped is false and the result is of no use.
func WithoutReplaced(incoming, own replica.Record) (merged replica.Record, dropped bool) {
	if !own.Causal || own.Digest || !defences.MissedSeals {
		return merged, false
	}
	theirs, err := incoming.Set()
	ours, ownErr := own.Set()
	if err != nil || ownErr != nil {
		return merged, false
	}
	set := vclock.Join(theirs, ours)
	left := slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return hasReplacedNoOpValue(ours, s, theirs) })
	if len(left) == len(set.Siblings) {
		return merged, false
	}
	set.Siblings = left
	return replica.FromSet(set), true
}

// HasSeal reports whether a record holds a value that a ballot has sealed, and not written.
func HasSeal(r *replica.Record) bool {
	if !r.Causal {
		return isNoOpOfValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value})
	}
	set, err := vclock.DecodeSet(r.Value)
	return err == nil && slices.ContainsFunc(set.Siblings, isNoOpOfValue)
}

// isNoOpOfValue tells a seal from a write by the last receipt, which for a write is that of its own ballot.
func isNoOpOfValue(s vclock.Sibling) bool {
	end := headerLen(&s)
	if end == 0 || s.Deadline == deleteDeadline {
		return false
	}
	return end == headerBytes || binary.LittleEndian.Uint64(s.Value[end-8:]) != s.Dot.Stamp
}

// hasReplacedNoOpValue reports whether it is certain that a causal write in set has replaced the value of a seal, which is
// a sibling of sealed. The trap "a low put misses a seal" of package coord stages the race:
//
//  1. All owners hold a value with the dot 10. C is cut off.
//  2. A and B seal the value under ballot 20.
//  3. A causal put at One replaces the value at C, under the dot 30. C's history has 10 and 30, but not 20.
//  4. The seal reaches C. A join keeps both siblings, so the value that was replaced would be back.
//
// C's record proves the replacement: its history has the value's version, the value is gone, and a newer write is there.
// But a ballot that has lost may have removed the value as well, and then the seal is its only copy. So this says no
// wherever that may be so. TestWithoutReplaced has a row for each such case.
func hasReplacedNoOpValue(own vclock.Set, noOp vclock.Sibling, incoming vclock.Set) bool {
	if !isNoOpOfValue(noOp) || own.Contains(noOp.Dot) {
		return false
	}
	h := decodeHeader(&noOp)
	// The owner must have had the very value. All ballots share one actor, so a history with the lost ballot 15 also
	// contains a version 12 that it has never seen. Its highest ballot must therefore be the one that last wrote the value.
	var written uint64
	if n := len(h.Receipts); n > 0 {
		written = h.Receipts[n-1].Ballot
	}
	highest := highestBallot(own.History)
	sameBallots := highest == written || (written == 0 && highest < h.Version.Stamp)
	// What a floor has superseded may be the work of a ballot that has lost.
	belowFloor := h.Version.Less(own.Floor)
	if !sameBallots || belowFloor || !own.Contains(h.Version) {
		return false
	}
	// Any sibling that is newer than the value, and was not sealed with it, may have replaced it. None may be of a ballot,
	// which may have lost. None may lie below the seal either, where a lost ballot could still wipe it out.
	replaced := false
	for _, s := range own.Siblings {
		switch d := Shown(s).Dot; {
		case d.Less(h.Version):
		case d == h.Version, d.Strong():
			return false
		case hasVersionUnderBallot(incoming, d):
		case d.Less(noOp.Dot):
			return false
		default:
			replaced = true
		}
	}
	return replaced
}

// hasVersionUnderBallot reports whether a set has the value with the dot d under the dot of a ballot.
func hasVersionUnderBallot(set vclock.Set, d vclock.Dot) bool {
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() && Shown(s).Dot == d })
}

// HasMissedBallot reports whether an owner that holds theirs has met a ballot of which the causal write own knows
// nothing. Its history tells that, and not its siblings: the seal may be gone there, and still stand at other owners
// (rule: missed-ballot).
func HasMissedBallot(own, theirs vclock.Set) bool {
	ballot := highestBallot(theirs.History)
	if i := strongSiblingIndex(theirs); i >= 0 { // A history no longer names a ballot that is behind its floor.
		ballot = max(ballot, theirs.Siblings[i].Dot.Stamp)
	}
	return ballot != 0 && !own.Contains(Dot(ballot))
}

// highestBallot gives the stamp of the highest ballot that a history names, or 0.
func highestBallot(h vclock.History) uint64 {
	if i := slices.IndexFunc(h.V, vclock.Dot.Strong); i >= 0 {
		return h.V[i].Stamp
	}
	if h.Floor.Strong() {
		return h.Floor.Stamp
	}
	return 0
}
