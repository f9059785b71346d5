package store

import (
	"context"
	"path"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm"
)

// Erase rewrites the engine's files without the values that are deleted or overwritten locally. See lsm.Tree.Erase.
func (s *Store) Erase(ctx context.Context, o lsm.EraseOptions) error {
	return errs.FromEngine(s.tree.Erase(ctx, o))
}

// SetAsideDir returns the directory to which this node moved its old data when it rejoined, or "" if there is none.
func (s *Store) SetAsideDir() string {
	dir := path.Join(s.cfg.Dir, setAsideDir)
	if _, err := s.cfg.FS.Stat(dir); err != nil {
		return ""
	}
	return dir
}

// CountUnpurgeable counts the owned partitions in which compactions cannot yet purge up to stamp. A partition waits
// first for its tombstone GC horizon, and then for the archive's retention pin.
func (h *Horizons) CountUnpurgeable(stamp uint64) (awaitHorizon, awaitArchive int) {
	s := h.store
	place := s.Place()
	if place.Alone() && !s.JoinFence.hasData.Load() {
		return 0, 0 // The horizons of an empty single node never advance.
	}
	incomplete := s.Damage.IncompletePartitions()
	pin := s.Hold.PinnedPosition()
	for p := range place.Owned.All() {
		switch {
		case incomplete.Has(p) || h.currentTable().purgeable[p].Load() < stamp:
			awaitHorizon++
		case pin != nil && p < len(pin.Horizons) && pin.Horizons[p] < stamp:
			awaitArchive++
		}
	}
	return awaitHorizon, awaitArchive
}
