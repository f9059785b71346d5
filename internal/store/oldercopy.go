package store

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// keyStaleDir holds a formerSelf. It is described in lsm/FORMAT.md.
const keyStaleDir = "node/older"

// A staleDirState is what a directory had proven before it turned out to be an older copy. It forgets
// its horizons in order to heal. But it has lost nothing of what it had, so if all owners are older
// copies and none can heal, Restore still tells by these horizons which keys were deleted.
//
//	horizon 8, for each partition | age mark 8, any number
type staleDirState struct {
	horizons     []uint64
	staleMarkers []uint64 // the lsm.Range.File of the ranges that stand for age, and for no loss
}

// loadStaleDirState reads it. A directory that never was an older copy has no staleMarkers.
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

// realLosses are those of the damaged ranges that stand for more than age.
func (f staleDirState) realLosses(damaged []lsm.Range) []lsm.Range {
	return slices.DeleteFunc(slices.Clone(damaged), func(r lsm.Range) bool { return slices.Contains(f.staleMarkers, r.File) })
}

// provenHorizons gives, for each partition, the stamp up to which a key that the directory lacks was
// deleted. It is 0 where the directory has lost something.
func (s *Store) provenHorizons(damaged []lsm.Range) []uint64 {
	place := s.Place()
	former := s.loadStaleDirState()
	incomplete := partitionsInRanges(place, damaged)
	lost := partitionsInRanges(place, former.realLosses(damaged))
	for p := range former.horizons {
		switch {
		case lost.Has(p):
			former.horizons[p] = 0
		case !incomplete.Has(p):
			former.horizons[p] = s.Horizons.At(p).Recorded
		}
	}
	return former.horizons
}

// Proven is Dots, but an older copy that has not healed tells the horizons that it had. They expose
// a copy that is older still, which it would otherwise take for complete and heal from.
func (h *Horizons) Proven() []vclock.Dot {
	var horizons []vclock.Dot
	for _, stamp := range h.store.provenHorizons(h.store.tree.Damaged()) {
		horizons = append(horizons, HorizonDot(stamp))
	}
	return horizons
}

// lostSynced are the partitions of which the directory has less than some backup of it would have.
func (s *Store) lostSynced(damaged []lsm.Range) ring.Set {
	unsynced := func(r lsm.Range) bool { return r.File == 0 }
	return partitionsInRanges(s.Place(), slices.DeleteFunc(s.loadStaleDirState().realLosses(damaged), unsynced))
}

// markStale makes all partitions incomplete, and keeps the former self.
func (s *Store) markStale() error {
	before := s.tree.Damaged()
	next := staleDirState{horizons: s.provenHorizons(before)}
	if s.Place().Alone() { // The horizons of a lone node would delete what others have written since.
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
	if len(added) != 1 { // A file was lost at the same moment, and the two cannot be told apart.
		return nil
	}
	next.staleMarkers = append(s.loadStaleDirState().staleMarkers, added...)
	if err := s.Keys.Set(next.encodeSetting()); err != nil {
		s.life.Logger.Warn("kvstore: until this directory has healed, a restore takes it for one that has lost data", "err", err)
	}
	return nil
}

// AboveClosed reports whether another owner has a horizon, of one of the partitions, above this node's
// closed timestamp. Then this node's directory is an older copy of itself (rule: older-copy).
func (h *Horizons) AboveClosed(partitions ring.Set, theirs []vclock.Dot) bool {
	for p := range partitions.All() {
		if theirs[p].Stamp > h.At(p).Promised {
			return defences.OldCopy
		}
	}
	return false
}
