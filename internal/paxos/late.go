package paxos

import (
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/vclock"
)

// This file hides last-writer-wins writes that arrive too late for a Paxos ballot (rule: late-plain). The ballot's
// record normally overwrites such a write. But a causal record, such as a counter, keeps it as a sibling:
//
//  1. Owners A and B promise ballot 20, and return the counter.
//  2. A put with the timestamp 15 arrives. A and B store it, but their promise forbids acknowledging it.
//  3. The changed counter arrives under ballot 20, and becomes a sibling of the put.
//  4. The put's coordinator learns that the ballot never read the put, and retries with a new timestamp.
//
// If readers saw the put between steps 3 and 4, it would take effect twice. See the test case "a put is too late
// for a counter".

// isLatePlainWrite reports whether s is a last-writer-wins quorum write that arrived after a higher Paxos
// ballot had read the key. h is the history of the record that contains s.
//
// It is enough to find any ballot in h's version vector. Writing s erased all older entries from the vector, so a
// ballot that is still there is higher than s. Had that ballot read s, it would have replaced s or given s a new
// dot. Since s is unchanged, the ballot did not read it.
func isLatePlainWrite(h vclock.History, s vclock.Sibling) bool {
	plainAtMajority := s.Dot == h.Floor && !s.Dot.Strong() && RetryClassOfWrite(s.Dot) != LowLevel
	return plainAtMajority && slices.ContainsFunc(h.V, vclock.Dot.Strong) && defences.LatePlain
}

// indexOfLatePlainWrite returns the index of the last-writer-wins write that arrived too late for a higher Paxos ballot to
// read it, or -1. A set has at most one such sibling.
func indexOfLatePlainWrite(set vclock.Set) int {
	return slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return isLatePlainWrite(set.History, s) })
}

// WithoutLatePlainWrite removes from set a last-writer-wins write that arrived after a higher Paxos ballot had
// read the key. That write will be retried with a new timestamp, so readers who saw it now would see it take effect
// twice. The write stays in the set's history, which makes other owners drop their copies when they merge the
// result.
func WithoutLatePlainWrite(set vclock.Set) vclock.Set {
	if i := indexOfLatePlainWrite(set); i >= 0 {
		set.Siblings = slices.Concat(set.Siblings[:i], set.Siblings[i+1:])
	}
	return set
}
