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
func WithoutReplaced(sealed, own replica.Record) (joined replica.Record, dropped bool) {
	if !own.Causal || own.Digest || !defences.MissedSeals {
		return joined, false
	}
	theirs, err := sealed.Set()
	ours, bad := own.Set()
	if err != nil || bad != nil {
		return joined, false
	}
	set := vclock.Join(theirs, ours)
	left := slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return hasReplaced(ours, s, theirs) })
	if len(left) == len(set.Siblings) {
		return joined, false
	}
	set.Siblings = left
	return replica.FromSet(set), true
}

// HasSeal reports whether a record holds a value that a ballot has sealed, and not written.
func HasSeal(r *replica.Record) bool {
	if !r.Causal {
		return isSealOfValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value})
	}
	set, err := r.Set()
	return err == nil && slices.ContainsFunc(set.Siblings, isSealOfValue)
}

// isSealOfValue tells a seal from a write by the last receipt, which for a write is that of its own ballot.
func isSealOfValue(s vclock.Sibling) bool {
	end := headerLen(&s)
	if end == 0 || s.Deadline == deleted {
		return false
	}
	return end == headerBytes || binary.LittleEndian.Uint64(s.Value[end-8:]) != s.Dot.Stamp
}

// hasReplaced reports whether it is certain that a causal write in set has replaced the value of a seal, which is
// a sibling of sealed.
func hasReplaced(set vclock.Set, seal vclock.Sibling, sealed vclock.Set) bool {
	if !isSealOfValue(seal) || set.Contains(seal.Dot) {
		return false
	}
	h := headerOf(&seal)
	// A Touch keeps the version of a value, and may have merged more into it.
	missedWrite := slices.ContainsFunc(h.Receipts, func(r Receipt) bool { return !set.Contains(Dot(r.Ballot)) })
	// What a floor has superseded may be the work of a ballot that has lost.
	belowFloor := h.Version.Less(set.Floor)
	if missedWrite || belowFloor || !set.Contains(h.Version) {
		return false
	}
	// Any later sibling that the seal lacks may be the one that has replaced the value. None may be of a ballot, which
	// may have lost. None may lie below the seal either, where a lost ballot could still wipe it out and leave nothing.
	replaced := false
	for _, s := range set.Siblings {
		switch d := Shown(s).Dot; {
		case d.Less(h.Version):
		case d == h.Version, d.Strong():
			return false
		case showsUnderBallot(sealed, d):
		case d.Less(seal.Dot):
			return false
		default:
			replaced = true
		}
	}
	return replaced
}

// showsUnderBallot reports whether a set has the value with the dot d under the dot of a ballot.
func showsUnderBallot(set vclock.Set, d vclock.Dot) bool {
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() && Shown(s).Dot == d })
}
