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

// A staleDirState preserves the tombstone GC horizons of a directory that turned out to be an old copy, because
// recovery resets them. If all replicas are old copies and none can recover, Restore needs these horizons to
// determine which keys were deleted. It is stored as a list of 8-byte numbers:
//
//	horizon 8, for each partition | stale marker 8, any number
type staleDirState struct {
	horizons []uint64
	// staleMarkers holds the lsm.Range.File values of the damaged ranges that only mark the directory as stale,
	// rather than real data loss.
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

func (f staleDirState) encodeSetting() Setting {
	var b []byte
	for _, word := range slices.Concat(f.horizons, f.staleMarkers) {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return Setting{keyStaleDir, b}
}

// withoutStaleMarkers returns the damaged ranges that represent lost data rather than a stale directory.
func (f staleDirState) withoutStaleMarkers(damaged []lsm.Range) []lsm.Range {
	return slices.DeleteFunc(slices.Clone(damaged), func(r lsm.Range) bool { return slices.Contains(f.staleMarkers, r.File) })
}

// lastValidGCHorizons returns a timestamp for each partition. If the directory lacks a key written at or below it, the
// key was deleted. The timestamp is 0 for partitions that have lost data.
func (s *Store) lastValidGCHorizons(damaged []lsm.Range) []uint64 {
	place := s.Place()
	former := s.loadStaleDirState()
	incomplete := partitionsInRanges(place, damaged)
	lost := partitionsInRanges(place, former.withoutStaleMarkers(damaged))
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

// LastProvenHorizons returns each partition's GC horizon. A stale directory that is still recovering returns the
// horizons from before they were reset. They let a peer with an even older directory find out that it is stale too,
// before this node recovers from it.
func (h *Horizons) LastProvenHorizons() []vclock.Dot {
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
	return partitionsInRanges(s.Place(), slices.DeleteFunc(s.loadStaleDirState().withoutStaleMarkers(damaged), unsynced))
}

// markDirectoryStale marks all partitions as incomplete, and preserves the current horizons in keyStaleDir.
func (s *Store) markDirectoryStale() error {
	before := s.tree.Damaged()
	next := staleDirState{horizons: s.lastValidGCHorizons(before)}
	if s.Place().Alone() {
		// The directory dates from a single-node cluster. With its GC horizons, later members' writes would look
		// like purged deletes.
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
		// A file was lost concurrently, and its damaged range cannot be distinguished from the stale marker.
		return nil
	}
	next.staleMarkers = append(s.loadStaleDirState().staleMarkers, added...)
	if err := s.Keys.Set(next.encodeSetting()); err != nil {
		s.life.Logger.Warn("kvstore: until this directory has healed, a restore takes it for one that has lost data", "err", err)
	}
	return nil
}

// AnyAboveClosedTimestamp reports whether a peer's GC horizon for any of the partitions is above this node's closed
// timestamp. A horizon advances only after every owner has durably closed it, so this node's directory must then be
// an old copy (rule: older-copy).
func (h *Horizons) AnyAboveClosedTimestamp(partitions ring.Set, peerHorizons []vclock.Dot) bool {
	for p := range partitions.All() {
		if peerHorizons[p].Stamp > h.ForPartition(p).Promised {
			return defences.OldCopy
		}
	}
	return false
}
