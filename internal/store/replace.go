package store

import (
	"fmt"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm"
)

// Replacing reports whether this directory took the place of a lost one and has not got
// all data back. It takes no writes of a partition until then: the old directory may be
// alive after all, and the two copies must not both count. Once this node has exchanged
// with enough owners, these are all in the epoch that excludes the old one.
func (d *Damage) Replacing() bool { return d.unwritable.Load() != nil }

func (d *Damage) refusesWrites(p int) bool {
	set := d.unwritable.Load()
	return set != nil && set.Has(p)
}

// refuseWrites makes the incomplete partitions unwritable, and no others.
func (d *Damage) refuseWrites(place *Place) {
	if lost := touched(place, d.store.tree.Damaged()); lost != nil && defences.RefuseWrites {
		d.unwritable.Store(&lost)
	} else {
		d.unwritable.Store(nil)
	}
}

// beginReplacing makes all partitions incomplete if this node joins in the place of a lost
// directory. The settings must be saved with the epoch; until then it may be called again.
func (d *Damage) beginReplacing(place *Place) ([]Setting, error) {
	s := d.store
	if place.Predecessors(s.Self.UID) == nil || !defences.Replacement {
		return nil, nil
	}
	everything := func(r lsm.Range) bool { return r.Lo == 0 && r.Hi >= LastToken && r.File != 0 }
	if !slices.ContainsFunc(s.tree.Damaged(), everything) {
		if err := s.tree.Doubt(0, LastToken, false); err != nil {
			return nil, fmt.Errorf("take the place of another directory: %w", errs.FromEngine(err))
		}
	}
	s.Fence.HasData()
	d.keysLost.Store(true) // the promises of the old directory
	d.refuseWrites(place)
	d.announce()
	return []Setting{flag(keyReplacing), flag(keySalvaged)}, nil
}

// CheckReplacing goes on with a replacement that was begun, in an earlier start too, or
// records that it is over. Where its key may have been lost it is presumed to be there.
func (d *Damage) CheckReplacing() error {
	s := d.store
	begun := s.Keys.Get(keyReplacing) != nil
	if !begun && !(d.KeysLost() && s.Place().Predecessors(s.Self.UID) != nil) {
		return nil
	}
	switch d.refuseWrites(s.Place()); {
	case !d.Replacing():
		return s.Keys.Remove(keyReplacing)
	case !begun:
		return s.Keys.setOrDefer(flag(keyReplacing))
	}
	return nil
}
