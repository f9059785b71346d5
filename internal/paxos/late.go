package paxos

import (
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/vclock"
)

// A ballot's record supersedes the plain writes below it, unless it is causal, as that of a counter is. A plain write
// that the ballot has not seen then stays in the join, as a sibling at the floor. No majority can have voted for such
// a write, so its call makes it again. If anybody saw it meanwhile, it would take effect twice (rule: late-plain).
//
//  1. Owners A and B promise ballot 20, and show the counter.
//  2. A put with the stamp 15 reaches all owners. A and B object to it.
//  3. The changed counter arrives under ballot 20, and stands beside the put.
//  4. The put's coordinator finds that the ballot was not built on it, and stamps it again.
//
// Between steps 3 and 4 the key holds only the counter. The trap "a put is too late for a counter" stages this.

// isLateWrite reports whether a sibling is a plain write at a majority that a higher ballot has not seen. A ballot that
// has seen it has replaced it or sealed it under another dot, and every entry of V lies above the floor.
func isLateWrite(h vclock.History, s vclock.Sibling) bool {
	plainAtMajority := s.Dot == h.Floor && !s.Dot.Strong() && FinalityOf(s.Dot) != Low
	return plainAtMajority && slices.ContainsFunc(h.V, vclock.Dot.Strong) && defences.LatePlain
}

// lateWriteIndex gives the index of the sibling that is late, or -1. There is one at most.
func lateWriteIndex(set vclock.Set) int {
	return slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return isLateWrite(set.History, s) })
}

// WithoutLate gives a set without the plain write that has come too late for a ballot. The history still contains
// that write, so a join with the result takes it away at other owners too.
func WithoutLate(set vclock.Set) vclock.Set {
	if i := lateWriteIndex(set); i >= 0 {
		set.Siblings = slices.Concat(set.Siblings[:i], set.Siblings[i+1:])
	}
	return set
}
