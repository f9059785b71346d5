package store

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// keyStaleDir is the system key that holds a staleDirState. It is described in lsm/FORMAT.md.
const keyStaleDir = "node/older"

// A staleDirState is saved when the data directory turns out to be an old copy. It keeps the tombstone GC horizons,
// which recovery is about to reset. If recovery is impossible because all replicas are old copies, Restore needs
// them to tell deleted keys from missing keys. It is stored as a list of 8-byte numbers:
//
//	horizon 8, for each partition | stale marker 8, any number
type staleDirState struct {
	horizons []uint64
	// staleMarkers identifies, by lsm.Range.File, the ranges that were marked as damaged only because the directory
	// is an old copy. No file was lost in them.
	staleMarkers []uint64
}

// loadStaleDirState decodes keyStaleDir. The result has no staleMarkers if the directory was never stale.
func (s *Store) loadStaleDirState() staleDirState {
	n := s.Place().Ring.Partitions()
	var words []uint64
	for b := s.Keys.Get(keyStaleDir); len(b) >= 8; b = b[8:] {
		words = append(words, binary.LittleEndian.Uint64(b))
	}
	if len(words) < n {
		return staleDirState{horizons: make([]uint64, n)}
	}
	return staleDirState{words[:n], words[n:]}
}

func (f staleDirState) encodeAsKeyUpdate() Setting {
	var b []byte
	for _, word := range slices.Concat(f.horizons, f.staleMarkers) {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return Setting{keyStaleDir, b}
}

// filterLostRanges returns the damaged ranges that represent lost data rather than a stale directory.
func (f staleDirState) filterLostRanges(damaged []lsm.Range) []lsm.Range {
	return slices.DeleteFunc(slices.Clone(damaged), func(r lsm.Range) bool { return slices.Contains(f.staleMarkers, r.File) })
}

// lastValidGCHorizons returns each partition's tombstone GC horizon, or 0 if the partition has lost data. For a
// stale directory it returns the values from before recovery reset them. If a key written at or below the horizon
// is absent here, it was deleted.
func (s *Store) lastValidGCHorizons(damaged []lsm.Range) []uint64 {
	place := s.Place()
	former := s.loadStaleDirState()
	incomplete := partitionsInRanges(place, damaged)
	lost := partitionsInRanges(place, former.filterLostRanges(damaged))
	for p := range former.horizons {
		switch {
		case lost.Has(p):
			former.horizons[p] = 0
		case !incomplete.Has(p):
			former.horizons[p] = s.Horizons.ForPartition(p).Recorded
		}
	}
	return former.horizons
}

// LastValidGCHorizons returns each partition's tombstone GC horizon, to be sent to peers. If this node's directory
// is stale, it returns the values from before recovery reset them. A peer with an even older directory can then
// detect that it is stale too, before this node copies data from it.
func (h *Horizons) LastValidGCHorizons() []vclock.Dot {
	var horizons []vclock.Dot
	for _, stamp := range h.store.lastValidGCHorizons(h.store.tree.Damaged()) {
		horizons = append(horizons, HorizonDot(stamp))
	}
	return horizons
}

// partitionsMissingSyncedData returns the partitions that have lost synced data, as opposed to being stale or missing unsynced
// writes.
func (s *Store) partitionsMissingSyncedData(damaged []lsm.Range) ring.Set {
	unsynced := func(r lsm.Range) bool { return r.File == 0 }
	return partitionsInRanges(s.Place(), slices.DeleteFunc(s.loadStaleDirState().filterLostRanges(damaged), unsynced))
}

// markDirectoryStale marks all partitions as missing data, and saves their current tombstone GC horizons in
// keyStaleDir.
func (s *Store) markDirectoryStale() error {
	before := s.tree.Damaged()
	next := staleDirState{horizons: s.lastValidGCHorizons(before)}
	if s.Place().Alone() {
		// Discard the GC horizons, which date from when this node was the only member. Otherwise keys written
		// through later members would be mistaken for keys that were deleted and purged.
		clear(next.horizons)
	}
	if err := s.tree.Doubt(0, LastToken, false); err != nil {
		return err
	}
	var added []uint64
	for _, r := range s.tree.Damaged() {
		known := slices.ContainsFunc(before, func(old lsm.Range) bool { return old.File == r.File })
		if !known && !slices.Contains(added, r.File) {
			added = append(added, r.File)
		}
	}
	if len(added) != 1 {
		// A file was lost concurrently, so it is unclear which damaged range was added above. Save nothing, so that
		// both count as real data loss.
		return nil
	}
	next.staleMarkers = append(s.loadStaleDirState().staleMarkers, added...)
	if err := s.Keys.Set(next.encodeAsKeyUpdate()); err != nil {
		s.life.Logger.Warn("kvstore: until this directory has healed, a restore takes it for one that has lost data", "err", err)
	}
	return nil
}

// AnyAboveClosedTimestamp reports whether a peer's tombstone GC horizon is above this node's closed timestamp in
// any of the partitions. That proves that this node's directory is an old copy: a horizon advances to T only after
// every owner has saved a closed timestamp of at least T (rule: older-copy).
func (h *Horizons) AnyAboveClosedTimestamp(partitions ring.Set, peerHorizons []vclock.Dot) bool {
	for p := range partitions.All() {
		if peerHorizons[p].Stamp > h.ForPartition(p).Promised {
			return defences.OldCopy
		}
	}
	return false
}
