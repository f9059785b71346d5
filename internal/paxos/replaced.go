package paxos

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A causal write at a low consistency level may replace a value while Paxos is re-proposing that value. The
// re-proposed copy has a new dot, so a merge would bring the value back. This file detects the case from the
// owner's record before the merge (rule: missed-seal).

// MergeDroppingReplacedValues merges incoming with the owner's record, own. It drops each value that Paxos
// re-proposed in incoming but that a causal write in own has already replaced. If there is no such value, dropped
// is false and merged is empty.
func MergeDroppingReplacedValues(incoming, own replica.Record) (merged replica.Record, dropped bool) {
	if !own.Causal || own.Digest || !defences.MissedSeals {
		return merged, false
	}
	theirs, err := incoming.Set()
	ours, ownErr := own.Set()
	if err != nil || ownErr != nil {
		return merged, false
	}
	set := vclock.Join(theirs, ours)
	left := slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return wasReplacedDuringReproposal(ours, s, theirs) })
	if len(left) == len(set.Siblings) {
		return merged, false
	}
	set.Siblings = left
	return replica.FromSet(set), true
}

// HasReproposedValue reports whether r holds a value that a ballot has re-proposed unchanged.
func HasReproposedValue(r *replica.Record) bool {
	if !r.Causal {
		return isReproposedValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value})
	}
	set, err := vclock.DecodeSet(r.Value)
	return err == nil && slices.ContainsFunc(set.Siblings, isReproposedValue)
}

// isReproposedValue reports whether s is an existing value that Paxos proposed again unchanged. A new write appends
// its ballot to the header's list of applied writes, and a re-proposal does not.
func isReproposedValue(s vclock.Sibling) bool {
	end := headerLen(&s)
	if end == 0 || s.Deadline == deleteDeadline {
		return false
	}
	return end == headerBytes || binary.LittleEndian.Uint64(s.Value[end-8:]) != s.Dot.Stamp
}

// wasReplacedDuringReproposal reports whether a causal write in own has certainly replaced the value that Paxos
// re-proposed as noOp, a sibling of incoming. The race is as follows (see TestSimTraps):
//
//  1. All owners hold a value with the dot 10. C is cut off.
//  2. A and B re-propose the value under ballot 20.
//  3. A causal put at One replaces the value at C, under the dot 30. C's history has 10 and 30, but not 20.
//  4. The no-op reaches C. A merge keeps both siblings, so the value that was replaced would be back.
//
// C's record proves the replacement: its history has the value's version, the value is gone, and a newer write is there.
// But a ballot that has lost may have removed the value as well, and then the no-op is its only copy. The result is false
// wherever that may be so. TestWithoutReplaced has a row for each such case.
func wasReplacedDuringReproposal(own vclock.Set, noOp vclock.Sibling, incoming vclock.Set) bool {
	if !isReproposedValue(noOp) || own.Contains(noOp.Dot) {
		return false
	}
	h := decodeHeader(&noOp)
	// Check that the owner once held this value, by comparing its highest ballot with the ballot that wrote the
	// value. own.Contains cannot tell, because a version vector keeps only the highest ballot: an owner that saw
	// only ballot 15 appears to have seen ballot 12 too.
	var written uint64
	if n := len(h.Receipts); n > 0 {
		written = h.Receipts[n-1].Ballot
	}
	highest := highestBallot(own.History)
	sameBallots := highest == written || (written == 0 && highest < h.Version.Stamp)
	// A value can also vanish because a Paxos write overwrote it here and then failed. That is possible for any
	// value older than own.Floor, the last write that overwrote the whole record.
	belowFloor := h.Version.Less(own.Floor)
	if !sameBallots || belowFloor || !own.Contains(h.Version) {
		return false
	}
	// Dropping the value is safe only if its replacement is a causal write that is sure to survive. A sibling
	// written by Paxos is not, because its ballot may have failed. Nor is a sibling older than noOp, which a failed
	// ballot may yet overwrite.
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

// HasMissedBallot reports whether a causal write was made without seeing a Paxos ballot that an owner has stored.
// own is the write's record, and theirs is the owner's. A ballot counts even if its value is gone at that owner,
// because the value may survive at others (rule: missed-ballot).
func HasMissedBallot(own, theirs vclock.Set) bool {
	ballot := highestBallot(theirs.History)
	if i := paxosSiblingIndex(theirs); i >= 0 {
		// Check the sibling's dot too. The version vector omits dots below History.Floor, so it may not list the
		// ballot that wrote this sibling.
		ballot = max(ballot, theirs.Siblings[i].Dot.Stamp)
	}
	return ballot != 0 && !own.Contains(Dot(ballot))
}

// highestBallot returns the highest Paxos ballot in h, or 0 if there is none.
func highestBallot(h vclock.History) uint64 {
	if i := slices.IndexFunc(h.V, vclock.Dot.Strong); i >= 0 {
		return h.V[i].Stamp
	}
	if h.Floor.Strong() {
		return h.Floor.Stamp
	}
	return 0
}
