package siblings

import (
	"slices"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// Removing the last element of a set or map deletes its key. A concurrent write at a low consistency level may
// still contain the removed elements, and merging it with a bare tombstone would bring them back. The tombstone
// therefore carries the empty CRDT state, which records the removals (see paxos.NewTombstoneWithPayload). Reads use that
// state only if there is a live sibling to merge it with.

// IsEmptyCollection reports whether s is a set without elements or a map without fields.
func IsEmptyCollection(s crdt.State) bool {
	return s.Kind() != crdt.CounterKind && s.Len() == 0
}

// IsTombstoneOfEmptiedCollection reports whether s is a tombstone that was written because a set or map became empty.
func IsTombstoneOfEmptiedCollection(s vclock.Sibling) bool { return emptiedCollectionKind(s) != 0 }

// emptiedCollectionKind returns the CRDT kind if s is the tombstone of a set or map that became empty, and 0 otherwise.
func emptiedCollectionKind(s vclock.Sibling) crdt.Kind {
	shown := paxos.ToClientSibling(s)
	if !shown.Tombstone || len(shown.Value) == 0 {
		return 0
	}
	state, err := crdt.Decode(shown.Value)
	if err != nil || !IsEmptyCollection(state) {
		return 0
	}
	return state.Kind()
}

// appendEmptiedCollections adds a key's emptied sets or maps to its live values, so that they can be merged. An
// emptied collection is stored as a tombstone that records the removed elements. Merging it keeps a concurrent
// write from bringing those elements back. Each added value gets the latest expiry time of the live values.
func appendEmptiedCollections(alive []vclock.Sibling, set vclock.Set, merged crdtMergeResult) []vclock.Sibling {
	if !slices.ContainsFunc(set.Siblings, IsTombstoneOfEmptiedCollection) {
		return alive
	}
	state, err := MergeCRDTs(alive)
	if err != nil || state.Kind() == 0 {
		return alive
	}
	deadline := LatestExpiryMillis(alive)
	for _, s := range set.Siblings {
		if emptiedCollectionKind(s) == state.Kind() && !merged.includesSibling(s) {
			shown := paxos.ToClientSibling(s)
			alive = append(alive, vclock.Sibling{Dot: shown.Dot, Deadline: deadline, Value: shown.Value})
		}
	}
	return alive
}
