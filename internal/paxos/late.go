package paxos

import (
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/vclock"
)

// A ballot's record normally supersedes the last-writer-wins writes below it. A causal record, such as a counter,
// does not. A last-writer-wins write that the ballot missed then survives the merge as a sibling. No majority can
// have voted for this late write, so its coordinator repeats it. It must stay hidden meanwhile, or it would take
// effect twice (rule: late-plain).
//
//  1. Owners A and B promise ballot 20, and show the counter.
//  2. A put with the timestamp 15 reaches all owners. A and B reject it.
//  3. The changed counter arrives under ballot 20, and stands beside the put.
//  4. The put's coordinator finds that the ballot was not built on it, and retries it with a new timestamp.
//
// Between steps 3 and 4 the key holds only the counter. The test case "a put is too late for a counter" tests this.

// isLateWrite reports whether s is a last-writer-wins quorum write that arrived too late for a higher Paxos ballot
// to read it. h is the history of the record that contains s.
//
// A ballot replaces every value that it reads, or gives it a new dot. So if s survives next to a higher ballot,
// that ballot did not read it. Any ballot in the version vector h.V is higher than s, because a last-writer-wins
// write clears all older entries.
func isLateWrite(h vclock.History, s vclock.Sibling) bool {
	plainAtMajority := s.Dot == h.Floor && !s.Dot.Strong() && RetryClassOf(s.Dot) != LowLevel
	return plainAtMajority && slices.ContainsFunc(h.V, vclock.Dot.Strong) && defences.LatePlain
}

// lateWriteIndex returns the index of the last-writer-wins write that arrived too late for a higher Paxos ballot to
// read it, or -1. A set has at most one such sibling.
func lateWriteIndex(set vclock.Set) int {
	return slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return isLateWrite(set.History, s) })
}

// WithoutLateWrite removes from set a last-writer-wins write that arrived after a higher Paxos ballot had read the
// key. Its coordinator will retry that write, so showing it now would apply it twice. The write stays in the set's
// history, so other owners drop it too when they merge the result.
func WithoutLateWrite(set vclock.Set) vclock.Set {
	if i := lateWriteIndex(set); i >= 0 {
		set.Siblings = slices.Concat(set.Siblings[:i], set.Siblings[i+1:])
	}
	return set
}
