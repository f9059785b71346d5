package store

import (
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file holds assertions for simulation tests. They compare a replica's replies with the history of its writes,
// which the simulation keeps in a global map (invariants.SimulationFacts). Call them only if invariants.Enabled is set.
// They do nothing outside simulations.

// A writeID identifies one write to one key.
type writeID struct {
	token uint64
	dot   vclock.Dot
}

// These types are the keys under which simulation tests record the history of writes (see invariants.SimulationFacts).
type (
	// writeSubmittedEvent records that some node has submitted the write to its WAL.
	writeSubmittedEvent writeID
	// valueHashMapKey is the key under which a simulation records the hash of a write's value, to check that all
	// replicas receive the same value.
	valueHashMapKey writeID
	// writeBecameNewestEvent records that a write was at some point the newest version at an owner.
	writeBecameNewestEvent struct {
		store *Store
		writeID
	}
	// paxosBuiltOnWriteEvent records that a Paxos write was computed from this plain write's value, and became the
	// newest version at a replica.
	paxosBuiltOnWriteEvent writeBecameNewestEvent
	// supersededOnArrivalEvent records that a replica already had a newer version of the key when the write arrived.
	supersededOnArrivalEvent writeBecameNewestEvent
	// newestWriteMapKey is the key under which a simulation records a replica's newest non-causal write to a token.
	// Tracking starts afresh after each data loss or epoch change, because either may remove that write.
	newestWriteMapKey struct {
		store      *Store
		generation EpochAndLossCount
		token      uint64
	}
)

// highestStoredDot returns the ID of the newest write that the simulation has seen this node store for token, and
// the map key under which it is recorded. The ID is zero if there was no write since the last epoch change or data
// loss.
func (s *Store) highestStoredDot(token uint64) (mapKey newestWriteMapKey, dot vclock.Dot) {
	ghost := invariants.CurrentSimulationFacts()
	place := s.Place()
	if ghost == nil || place == nil {
		return mapKey, dot
	}
	mapKey = newestWriteMapKey{s, s.EpochAndLossCount(place.Number), token}
	kept, _ := ghost.Load(mapKey)
	dot, _ = kept.(vclock.Dot)
	return mapKey, dot
}

// assertDotIsUnique asserts that no replica has received a different value under rec's write ID, or dot (invariant
// I6). It is called before rec is written to the WAL.
func (s *Store) assertDotIsUnique(w *WriteBatch, rec *lsm.Record) {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil {
		return
	}
	write := writeID{rec.Token, rec.Max}
	ghost.RecordFact(writeSubmittedEvent(write))
	if w.Source != replica.Fresh || rec.Kind == lsm.Causal {
		return
	}
	content := lsm.Token(rec.Value) ^ uint64(rec.Kind) // Any hash will do.
	first, _ := ghost.LoadOrStore(valueHashMapKey(write), content)
	invariants.Check(first == content, "one-dot", "%q has two values under the dot %v", string(rec.Key), rec.Max)
	if _, highest := s.highestStoredDot(rec.Token); rec.Max.Less(highest) {
		ghost.RecordFact(supersededOnArrivalEvent{s, write})
	}
}

// assertWriteReplyIsTruthful asserts that this replica's reply to a write agrees with the history of writes that the
// simulation has recorded. It must not read rec.Key, whose memory may have been reused since rec was stored.
func (s *Store) assertWriteReplyIsTruthful(w *WriteBatch, rec *lsm.Record, accepted pendingWALRecord, answer vclock.Dot) {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil {
		return
	}
	here := writeBecameNewestEvent{s, writeID{rec.Token, rec.Max}}
	if accepted.trackVisibility && rec.Kind != lsm.Causal && !s.Damage.NeedsRecovery() {
		s.assertSupersedingVersionIsCorrect(ghost, rec)
	}
	if w.Source == replica.Fresh && answer.Strong() {
		use := paxos.DecodeWriteVisibility(answer)
		deniesBase := use == paxos.NeverVisible && ghost.HasFact(paxosBuiltOnWriteEvent(here))
		invariants.Check(!deniesBase, "plain-once", "says that %v is unused, but has held a strong write that began with it", rec.Max)
		deniesRecord := use == paxos.SupersededUnseen && ghost.HasFact(here)
		invariants.Check(!deniesRecord, "receipts", "says that %v was overtaken, but has had it as its newest", rec.Max)
	}
	if w.Source == replica.Fresh && rec.Estimated && !answer.IsZero() {
		use := paxos.DecodeWriteVisibility(answer)
		deniesRecord := use == paxos.SupersededUnseen || (use == paxos.NeverVisible && !rec.Max.Strong())
		invariants.Check(!deniesRecord, "plain-once", "says that %v was never visible, but cannot read its key", rec.Max)
	}
	if rec.Newer.IsZero() {
		ghost.RecordFact(here)
		ghost.RecordFact(paxosBuiltOnWriteEvent{s, writeID{rec.Token, accepted.parent}})
	}
	name, highest := s.highestStoredDot(rec.Token)
	if rec.Kind != lsm.Causal && name.generation == w.checksums.generation && highest.Less(rec.Max) {
		ghost.Store(name, rec.Max)
	}
}

// assertSupersedingVersionIsCorrect verifies rec.Newer, the field in which the engine reports a stored version that supersedes
// rec. If the engine missed such a version, the replica would acknowledge a write that no read can see. If it
// reported a version that does not exist as certain, the coordinator would repeat a write that has already taken effect.
func (s *Store) assertSupersedingVersionIsCorrect(ghost *invariants.SimulationFacts, rec *lsm.Record) {
	if rec.Newer.IsZero() {
		late := ghost.HasFact(supersededOnArrivalEvent{s, writeID{rec.Token, rec.Max}})
		invariants.Check(!late, "superseded", "takes %v for its newest, but has stored a higher dot", rec.Max)
		return
	}
	exists := ghost.HasFact(writeSubmittedEvent{rec.Token, rec.Newer})
	invariants.Check(exists || rec.Estimated, "plain-once", "objects to %v with %v, which is no write of that key", rec.Max, rec.Newer)
}

// A staleReadCheck asserts in simulation tests that a read sees the newest write stored before it began. It catches
// bugs in the engine's caches and filters.
type staleReadCheck struct {
	newestWriteMapKey
	stored vclock.Dot // ID of the key's newest write when the read began
}

func (s *Store) beginStaleReadCheck(token uint64) (check staleReadCheck) {
	if invariants.Enabled {
		check.newestWriteMapKey, check.stored = s.highestStoredDot(token)
	}
	return check
}

// assertNotStale asserts that the read result c is at least as new as what was stored before the read.
func (r *staleReadCheck) assertNotStale(c *LocalRecord) {
	if !c.Dot.Less(r.stored) || c.Causal {
		return
	}
	now, _ := r.store.highestStoredDot(r.token)
	mayBePurged := !r.store.Horizons.purgeableUpTo(r.token).Less(r.stored)
	mayBeLost := now != r.newestWriteMapKey || r.store.Damage.NeedsRecovery()
	invariants.Check(mayBePurged || mayBeLost, "synced-visible", "reads %v of a key for which it has stored %v", c.Dot, r.stored)
}
