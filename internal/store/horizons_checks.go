package store

import (
	"errors"
	"slices"
	"sync"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// This file checks the invariants of tombstone GC under the build tag "invariants". It also defines
// clusterWriteHistory, which records which node has which write. The checks in moves_checks.go use it too.

// assertGCWatermarksOrdered asserts that, for partition p, purge limit <= GC horizon <= closed timestamp. In other
// words, a tombstone is purged only once older writes are rejected. Otherwise a late write could resurrect the
// deleted key.
func (t *horizonTable) assertGCWatermarksOrdered(p int) {
	purgeable := t.purgeable[p].Load()
	recorded := t.gcHorizons[p].Load()
	closed := t.closed[p].Load()
	if purgeable > recorded || recorded > closed {
		invariants.Check(false, "horizon", "partition %d is purged up to %d, with the horizon %d, and closed up to %d",
			p, purgeable, recorded, closed)
	}
}

// assertAbovePurgeHorizon asserts that every client write in w is newer than the timestamp up to which tombstones
// may be purged. It also adds w to the simulation's write history. The assertion guards against this sequence:
//
//  1. A put is delayed on its way to owner A.
//  2. The key is deleted, and A later purges the tombstone.
//  3. The put arrives. If A stored it, the key would be back.
//
// The test scenario lateHint in package repair reproduces it.
func (w *WriteBatch) assertAbovePurgeHorizon(writeErr error) {
	s := w.store
	isNew := writeErr == nil && w.Source == replica.Fresh
	t := s.Horizons.currentTable()
	for i := range w.accepted {
		rec := &w.batch[i]
		if purgeable := t.purgeable[rec.Token>>t.shift].Load(); isNew && rec.Max.Stamp <= purgeable {
			invariants.Check(false, "refuse-closed", "the write %v is stored, but tombstones are purged up to %d", rec.Max, purgeable)
		}
	}
	if writeErr != nil && !errors.Is(writeErr, lsm.ErrUncertain) {
		return
	}
	s.withWriteHistory(s.Place(), func(_ *clusterWriteHistory, own *nodeWriteHistory) {
		for i := range w.accepted {
			rec := &w.batch[i]
			own.addStoredRecord(rec)
			if isNew && own.store == s {
				own.writes = append(own.writes, writeHistoryEntry{rec.Token, rec.Max, w.checksums.generation})
			}
		}
	})
}

// assertOwnersHaveSameWrites asserts that all owners have the same writes up to stamp, the new tombstone GC
// horizon. It guards against this sequence:
//
//  1. Owners A and B store a delete, which C misses.
//  2. The horizon advances past the delete, although C still lacks it.
//  3. A and B purge the tombstone. Anti-entropy then brings them C's old value.
//
// The test scenario awhileAway in package repair reproduces it. The horizon must not advance while a partition is
// moving either, because a new owner may lack the delete just like C.
func (h *GCHorizons) assertOwnersHaveSameWrites(partitions ring.Set, stamp uint64) {
	place := h.store.Place()
	invariants.Check(!partitions.Overlaps(place.InMove), "joint-quorum", "a round raises the horizon of partitions that move")
	h.store.withWriteHistory(place, func(l *clusterWriteHistory, _ *nodeWriteHistory) {
		for uid, holder := range l.nodes {
			for _, w := range holder.writes {
				p := place.Ring.Partition(w.token)
				owners := place.memberUIDs(place.Ring.Owners(p))
				passed := partitions.Has(p) && w.dot.Stamp <= stamp
				if !passed || !slices.Contains(owners, uid) || !holder.stillHasWrite(w) {
					continue
				}
				for _, other := range owners {
					invariants.Check(l.forNode(other).mayHaveWrite(w), "horizon",
						"the horizon %d of partition %d passes the write %v, which %016x has and %016x lacks", stamp, p, w.dot, uid, other)
				}
			}
		}
	})
	h.pruneWriteHistory(partitions, stamp)
}

// pruneWriteHistory stops tracking the writes at or below a new GC horizon, because replicas may purge them from now on.
func (h *GCHorizons) pruneWriteHistory(partitions ring.Set, stamp uint64) {
	place := h.store.Place()
	h.store.withWriteHistory(place, func(l *clusterWriteHistory, _ *nodeWriteHistory) {
		for _, a := range l.nodes {
			a.writes = slices.DeleteFunc(a.writes, func(w writeHistoryEntry) bool {
				return partitions.Has(place.Ring.Partition(w.token)) && w.dot.Stamp <= stamp
			})
		}
	})
}

// A clusterWriteHistory records which nodes of a simulated cluster have which writes, so that an invariant check
// can examine other nodes without reading their disks. If it is unknown whether a node has a write, the history
// assumes whichever lets the checks pass.
type clusterWriteHistory struct {
	sync.Mutex
	nodes map[uint64]*nodeWriteHistory // keyed by node UID
}

// A nodeWriteHistory records which writes one data directory has, for the invariant checks of simulation tests.
type nodeWriteHistory struct {
	store *Store // the Store that most recently opened the node's data directory
	// writes holds the client writes that this process has stored and that are still above the GC horizon.
	writes []writeHistoryEntry
	// seen maps each token to an upper bound on the dots that the node has ever stored. Records streamed in bulk,
	// as table blocks, are not tracked. They lie below the tombstone GC horizon, where nothing is checked.
	seen map[uint64]vclock.Dot
	// received is the set of partitions that the node has fully copied from other nodes, and has not given up
	// since.
	received map[int]bool
}

type writeHistoryEntry struct {
	token      uint64
	dot        vclock.Dot
	generation EpochAndLossCount
}

// A writeHistoryMapKey is the key under which a cluster's write history is stored in the simulation's global map.
type writeHistoryMapKey struct{ cluster [16]byte }

// withWriteHistory locks the simulated cluster's write history, and calls f with it and with this node's part of
// it. It does nothing outside a simulation.
func (s *Store) withWriteHistory(place *Place, f func(l *clusterWriteHistory, own *nodeWriteHistory)) {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil {
		return
	}
	entry, found := ghost.Load(writeHistoryMapKey{place.Cluster})
	if !found {
		entry, _ = ghost.LoadOrStore(writeHistoryMapKey{place.Cluster}, &clusterWriteHistory{nodes: map[uint64]*nodeWriteHistory{}})
	}
	l := entry.(*clusterWriteHistory)
	l.Lock()
	defer l.Unlock()
	f(l, l.forNode(s.Self.UID))
}

func (l *clusterWriteHistory) forNode(uid uint64) *nodeWriteHistory {
	if l.nodes[uid] == nil {
		l.nodes[uid] = &nodeWriteHistory{seen: map[uint64]vclock.Dot{}, received: map[int]bool{}}
	}
	return l.nodes[uid]
}

func (a *nodeWriteHistory) addStoredRecord(rec *lsm.Record) {
	if a.seen[rec.Token].Less(rec.Max) {
		a.seen[rec.Token] = rec.Max
	}
}

// mayHaveWrite reports whether the node may have stored w or a newer write to the same key.
func (a *nodeWriteHistory) mayHaveWrite(w writeHistoryEntry) bool {
	return !a.seen[w.token].Less(w.dot)
}

// stillHasWrite reports whether the node is sure to still have w, because it has lost no data since it stored w.
func (a *nodeWriteHistory) stillHasWrite(w writeHistoryEntry) bool {
	return a.store.Damage.losses.Load() == w.generation.losses
}

// memberUIDs converts member indexes to UIDs.
func (pl *Place) memberUIDs(memberIndexes []int32) (uids []uint64) {
	for _, i := range memberIndexes {
		uids = append(uids, pl.Members[i].UID)
	}
	return uids
}
