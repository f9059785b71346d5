package store

import (
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
)

// keyLoading holds the partitions that are Pending, a bit each.
const keyLoading = "restore/pending"

// Loading is the part of a restored cluster's data that this founder has yet to load. Until it has all, it takes no
// writes and is not read (rule: load-first).
type Loading struct {
	store   *Store
	pending atomic.Pointer[ring.Set]
	noting  run.Semaphore // held while pending is changed and saved
}

// Pending are the partitions that are left, or nil.
func (l *Loading) Pending() ring.Set {
	if set := l.pending.Load(); set != nil {
		return *set
	}
	return nil
}

func (l *Loading) set(pending ring.Set) {
	if pending.Len() == 0 {
		l.pending.Store(nil)
	} else {
		l.pending.Store(&pending)
	}
}

// begin gives what has to be saved with a directory's first epoch. A restored cluster has data from the start, so
// only its founders and the replacements of lost directories own anything then.
func (l *Loading) begin(first *Place) []Setting {
	s := l.store
	if first.Origin == "" {
		return nil
	}
	s.Fence.HasData()
	if first.Predecessors(s.Self.UID) != nil {
		return []Setting{{keyLoading, first.Ring.NewSet()}}
	}
	l.set(first.Owned)
	return []Setting{{keyLoading, first.Owned}}
}

// resume takes up what an earlier start has left to load. If damage may have taken the note that all was loaded,
// the node heals from the other owners instead: it may lack partitions, and loading again could bring deleted keys back.
func (l *Loading) resume(place *Place) error {
	s := l.store
	if place.Origin == "" {
		return nil
	}
	s.Fence.HasData()
	pending := ring.Set(s.Keys.Get(keyLoading))
	if done := pending != nil && pending.Len() == 0; done || !s.Damage.KeysLost() {
		l.set(pending)
		return nil
	}
	if err := s.tree.Doubt(0, LastToken, false); err != nil {
		return err
	}
	s.Damage.announce()
	return s.Keys.setOrDefer(Setting{keyLoading, place.Ring.NewSet()})
}

// Ingest stores all that fill gives to the intake, and then notes that the partitions which it names are loaded.
// After a crash between the two they are loaded again, which changes nothing. Several calls may run at once.
func (l *Loading) Ingest(fill func(*lsm.Intake) (ring.Set, error)) error {
	s := l.store
	var loaded ring.Set
	err := s.tree.Import(func(in *lsm.Intake) (err error) {
		loaded, err = fill(in)
		return err
	})
	if err != nil {
		return errs.FromEngine(err)
	}
	if _, err := s.Clock.Next(s.life.Context(), 0, run.Forever); err != nil { // it saves a ceiling above the loaded stamps
		return err
	}
	l.noting.Lock()
	defer l.noting.Unlock()
	rest := l.Pending().Without(loaded)
	if err := s.Keys.Set(Setting{keyLoading, rest}); err != nil {
		return errs.FromEngine(err)
	}
	l.set(rest)
	s.tree.HorizonMoved() // compactions have waited for the last partition
	return nil
}
