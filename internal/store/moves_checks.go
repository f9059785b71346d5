package store

import (
	"maps"
	"slices"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
)

// This file checks the invariants of partition moves under the build tag "invariants". It relies on the
// simulation's record of which node has which write, defined in horizons_checks.go.

// assertNewPartitionsWereStreamed asserts that this node becomes an owner only of partitions whose data it has
// received. Simulation tests track the writes that each node should have, and this function removes the node's
// dropped partitions from that list. old is nil for the first epoch after a start.
func (m *PartitionMoves) assertNewPartitionsWereStreamed(old, place *Place) {
	m.store.withWriteHistory(place, func(_ *clusterWriteHistory, own *nodeWriteHistory) {
		if old == nil {
			// A node may lose writes in a restart without noticing, so clear the list of writes that the assertions
			// expect it to have.
			own.store = m.store
			own.writes = nil
		}
		counts := place.Self >= 0 && !place.Standing(int(place.Self)).Lost
		if old != nil && old.Movable() && counts {
			for p := range place.Owned.Without(old.Owned).All() {
				invariants.Check(own.received[p], "commit-on-word", "epoch %d makes %016x an owner of partition %d, "+
					"which it has not streamed", place.Number, m.store.Self.UID, p)
			}
		}
		own.writes = slices.DeleteFunc(own.writes, func(w writeHistoryEntry) bool { return !place.Held.Has(place.Ring.Partition(w.token)) })
		maps.DeleteFunc(own.received, func(p int, _ bool) bool { return !place.Held.Has(p) })
	})
}

// addToWriteHistory adds a streamed record to the simulation's write history. Other records are added when they reach
// the WAL, which streaming bypasses.
func (in *StreamIngester) addToWriteHistory(rec lsm.Record) {
	in.store.withWriteHistory(in.place, func(_ *clusterWriteHistory, own *nodeWriteHistory) { own.addStoredRecord(&rec) })
}

// assertStreamedAllWrites asserts that this node has every write that the partitions' old owners had when the move began.
// Later writes included the new owners in their quorums. It guards against this sequence:
//
//  1. Old owners A and B acknowledge a write, which C misses.
//  2. New owners copy the partition from C alone, and the move ends.
//  3. A and B drop the partition, and with it the only copies.
//
// The test scenario missedPutsMove in package move reproduces it.
func (m *PartitionMoves) assertStreamedAllWrites(place *Place, partitions ring.Set) {
	m.store.withWriteHistory(place, func(l *clusterWriteHistory, own *nodeWriteHistory) {
		for i, member := range place.Members {
			source := l.forNode(member.UID)
			for _, w := range source.writes {
				p := place.Ring.Partition(w.token)
				isSource := slices.Contains(place.Ring.Owners(p), int32(i)) && !place.Standing(i).Lost
				if partitions.Has(p) && isSource && w.generation.Epoch < place.MoveID() && source.stillHasWrite(w) {
					invariants.Check(own.mayHaveWrite(w), "stream-all",
						"%016x has streamed partition %d without the write %v, which %s has", m.store.Self.UID, p, w.dot, member.ID)
				}
			}
		}
		for p := range partitions.All() {
			own.received[p] = true
		}
	})
}

// assertSafeToDrop asserts that the cluster does not rely on the partitions that this node is about to delete. It
// fails if the node owns one of them, or has reported one as received in the current move.
func (st *moveState) assertSafeToDrop() {
	invariants.Check(!st.leftover.Overlaps(st.place.Owned), "drop-first",
		"partitions are dropped that epoch %d has this node own", st.place.Number)
	invariants.Check(!st.leftover.Overlaps(st.received), "commit-on-word", "partitions are dropped that this node has reported as streamed")
}
