package store

import (
	"context"
	"encoding/hex"
	"errors"
	"io/fs"
	"path"
	"slices"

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

// ColdSubdirs returns the path of this node's subdirectory of the cold directory, and the sorted names of the
// subdirectories that other engines have made there. Both are empty if the node has no cold directory.
func (s *Store) ColdSubdirs() (own string, others []string, err error) {
	if s.cfg.ColdDir == "" {
		return "", nil, nil
	}
	names, err := s.cfg.FS.List(s.cfg.ColdDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", nil, err
	}
	engine := s.tree.Identity()
	ownName := hex.EncodeToString(engine[:])
	for _, name := range names {
		if id, err := hex.DecodeString(name); err == nil && len(id) == len(engine) && name != ownName {
			others = append(others, name)
		}
	}
	slices.Sort(others)
	return path.Join(s.cfg.ColdDir, ownName), others, nil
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
	pin := s.Pin.PinnedPosition()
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
