package store

import (
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file checks a replica's replies against what it has really stored. Simulation tests keep that history in a
// global map, the ghost state of package invariants. The checks do nothing outside simulations, and callers must
// test invariants.Enabled.

// A writeID identifies one write to one key.
type writeID struct {
	token uint64
	dot   vclock.Dot
}

// These types are the keys under which simulation tests record the history of writes (see invariants.GhostState).
type (
	// writeWasSubmitted records that some node has submitted the write to its WAL.
	writeWasSubmitted writeID
	// valueHashMapKey is the map key for the hash of a write's value, which must be the same at all replicas.
	valueHashMapKey writeID
	// writeWasNewest records that a write was at some point the newest version at an owner.
	writeWasNewest struct {
		store *Store
		writeID
	}
	// writeWasPaxosInput records that a Paxos write computed from this last-writer-wins write was once a replica's
	// newest version.
	writeWasPaxosInput writeWasNewest
	// writeArrivedSuperseded records that a replica already had a newer version of the key when the write arrived.
	writeArrivedSuperseded writeWasNewest
	// newestWriteMapKey is the map key for the ID of a replica's newest write to a user key, ignoring causal writes. It
	// includes the Generation, because a data loss or a new epoch may remove records.
	newestWriteMapKey struct {
		store      *Store
		generation Generation
		token      uint64
	}
)

// highestStoredDot returns the ID of the newest write that the simulation has seen this node store for token, and
// the map key under which it is recorded. The ID is zero if there was no write since the last epoch change or data
// loss.
func (s *Store) highestStoredDot(token uint64) (name newestWriteMapKey, dot vclock.Dot) {
	ghost := invariants.CurrentGhostState()
	place := s.Place()
	if ghost == nil || place == nil {
		return name, dot
	}
	name = newestWriteMapKey{s, s.Generation(place.Number), token}
	kept, _ := ghost.Load(name)
	dot, _ = kept.(vclock.Dot)
	return name, dot
}

// assertDotIsUnique asserts, for a record on its way to the WAL, that its dot identifies the same write at all owners
// (invariant I6).
func (s *Store) assertDotIsUnique(w *Write, rec *lsm.Record) {
	ghost := invariants.CurrentGhostState()
	if ghost == nil {
		return
	}
	write := writeID{rec.Token, rec.Max}
	ghost.Note(writeWasSubmitted(write))
	if w.Source != replica.Fresh || rec.Kind == lsm.Causal {
		return
	}
	content := lsm.Token(rec.Value) ^ uint64(rec.Kind) // Any hash will do.
	first, _ := ghost.LoadOrStore(valueHashMapKey(write), content)
	invariants.Check(first == content, "one-dot", "%q has two values under the dot %v", string(rec.Key), rec.Max)
	if _, highest := s.highestStoredDot(rec.Token); rec.Max.Less(highest) {
		ghost.Note(writeArrivedSuperseded{s, write})
	}
}

// assertReplyMatchesHistory verifies the reply to a write that has just become visible. rec.Key may no longer be valid.
func (s *Store) assertReplyMatchesHistory(w *Write, rec *lsm.Record, n acceptedRecord, answer vclock.Dot) {
	ghost := invariants.CurrentGhostState()
	if ghost == nil {
		return
	}
	here := writeWasNewest{s, writeID{rec.Token, rec.Max}}
	if n.needsRetryTracking && rec.Kind != lsm.Causal && !s.Damage.NeedsRecovery() {
		s.assertNewerDotIsExact(ghost, rec)
	}
	if w.Source == replica.Fresh && answer.Strong() {
		use := paxos.ParentStatusOf(answer)
		deniesBase := use == paxos.Unused && ghost.Has(writeWasPaxosInput(here))
		invariants.Check(!deniesBase, "plain-once", "says that %v is unused, but has held a strong write that began with it", rec.Max)
		deniesRecord := use == paxos.SupersededUnseen && ghost.Has(here)
		invariants.Check(!deniesRecord, "receipts", "says that %v was overtaken, but has had it as its newest", rec.Max)
	}
	if rec.Newer.IsZero() {
		ghost.Note(here)
		ghost.Note(writeWasPaxosInput{s, writeID{rec.Token, n.parent}})
	}
	name, highest := s.highestStoredDot(rec.Token)
	if rec.Kind != lsm.Causal && name.generation == w.checksums.generation && highest.Less(rec.Max) {
		ghost.Store(name, rec.Max)
	}
}

// assertNewerDotIsExact verifies rec.Newer, in which the engine reports a stored version that supersedes rec. If
// Newer were too low, the replica would accept a write that a newer record hides. If Newer were too high, a write
// that reads have already returned would be retried.
func (s *Store) assertNewerDotIsExact(ghost *invariants.GhostState, rec *lsm.Record) {
	if rec.Newer.IsZero() {
		late := ghost.Has(writeArrivedSuperseded{s, writeID{rec.Token, rec.Max}})
		invariants.Check(!late, "superseded", "takes %v for its newest, but has stored a higher dot", rec.Max)
		return
	}
	exists := ghost.Has(writeWasSubmitted{rec.Token, rec.Newer})
	invariants.Check(exists, "plain-once", "objects to %v with %v, which is no write of that key", rec.Max, rec.Newer)
}

// A staleReadCheck checks that no cache and no filter hides a write from a read.
type staleReadCheck struct {
	newestWriteMapKey
	stored vclock.Dot // highest dot stored before the read
}

func (s *Store) beginStaleReadCheck(token uint64) (check staleReadCheck) {
	if invariants.Enabled {
		check.newestWriteMapKey, check.stored = s.highestStoredDot(token)
	}
	return check
}

// verify asserts that the read result c is at least as new as what was stored before the read.
func (r *staleReadCheck) verify(c *LocalRecord) {
	if !c.Dot.Less(r.stored) || c.Causal {
		return
	}
	now, _ := r.store.highestStoredDot(r.token)
	mayBePurged := !r.store.Horizons.purgeableUpTo(r.token).Less(r.stored)
	mayBeLost := now != r.newestWriteMapKey || r.store.Damage.NeedsRecovery()
	invariants.Check(mayBePurged || mayBeLost, "synced-visible", "reads %v of a key for which it has stored %v", c.Dot, r.stored)
}
