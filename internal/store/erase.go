package store

import (
	"context"
	"path"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm"
)

// EraseDeletedValues rewrites the engine's files without the values that are deleted or overwritten locally. See
// lsm.Tree.Erase.
func (s *Store) EraseDeletedValues(ctx context.Context, o lsm.EraseOptions) error {
	return errs.FromEngine(s.tree.Erase(ctx, o))
}

// PreRejoinDataDir returns the directory to which this node moved its old data when it rejoined, or "" if there is none.
func (s *Store) PreRejoinDataDir() string {
	dir := path.Join(s.cfg.Dir, setAsideDir)
	if _, err := s.cfg.FS.Stat(dir); err != nil {
		return ""
	}
	return dir
}

// CountPartitionsAwaitingGC counts this node's partitions that must still keep tombstones written up to stamp. awaitHorizon
// counts those in which tombstone GC has not reached stamp, or data is missing. awaitArchive counts those that wait
// only for an upload to the backup archive.
func (h *GCHorizons) CountPartitionsAwaitingGC(stamp uint64) (awaitHorizon, awaitArchive int) {
	s := h.store
	place := s.Place()
	if place.Alone() && !s.JoinFence.hasData.Load() {
		return 0, 0 // Tombstone GC does not run on an empty single node, and there is nothing to purge.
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
