package store

import (
	"errors"
	"fmt"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// This file is about losses that Open finds, and losses of the node's own state.

const (
	// maxSalvaged bounds the damaged files that Open meets among the node's own keys.
	maxSalvaged = 64
	// setAsideWithin is how long it waits for the engine to set one of them aside.
	setAsideWithin = 10 * time.Second
)

// KeysLost reports whether some of the node's own state may be gone from both disk and
// memory. That lasts until RestoreKeys.
func (d *Damage) KeysLost() bool { return d.keysLost.Load() }

// loadKeys reads the node's own state, or what is left of it.
func (d *Damage) loadKeys() error {
	s := d.store
	d.announce()
	for range maxSalvaged {
		err := s.Keys.load()
		switch parts := d.damagedKeys(); {
		case err == nil:
			d.keysLost.Store(s.Keys.Get(keySalvaged) != nil)
			return nil
		case !d.replicated || !errors.Is(err, lsm.ErrCorrupt):
			return err
		case len(parts) == 0:
			if _, late := run.Wait(s.life.Context(), run.Now().Add(setAsideWithin), d.setAside); late != nil {
				return err
			}
		default:
			// If the key's old dot cannot be read, the time is the best guess for a higher one.
			old, _, _ := s.tree.ReadToken(lsm.SystemToken, []byte(keySalvaged))
			mark := keyRecord(flag(keySalvaged), lsm.Value, max(old.Max.Stamp+1, vclock.NewStamp(s.life.Clock())))
			if err := s.tree.ApplySync([]lsm.Record{mark}); err != nil {
				return err
			}
			if err := s.tree.Healed(parts...); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("%w: the keys of the system cannot be read", lsm.ErrCorrupt)
}

// damagedKeys are the parts of the damaged ranges that hold the node's own state.
func (d *Damage) damagedKeys() (parts []lsm.Range) {
	for _, r := range d.store.tree.Damaged() {
		if r.Lo = max(r.Lo, lsm.FirstSystemToken); r.Lo <= r.Hi {
			parts = append(parts, r)
		}
	}
	return parts
}

// RestoreKeys writes the node's own state again if some of it was lost. What memory does
// not have either may include a promise, so the node then promises all that it may have.
// compensate makes up for what other packages lost; it gets that promise, or 0.
func (d *Damage) RestoreKeys(l Loss, compensate func(promised uint64) error) error {
	s, parts := d.store, d.damagedKeys()
	if len(parts) == 0 && !d.KeysLost() {
		return nil
	}
	var promised uint64
	err := s.Keys.rewrite()
	if err == nil && d.KeysLost() {
		all := s.Place().Ring.Select(func(int) bool { return true })
		s.changing.Lock()
		s.Horizons.current().promiseAll(all, l.UpTo)
		promised, err = l.UpTo, s.Horizons.saveLocked(all)
		s.changing.Unlock()
	}
	if err == nil {
		err = compensate(promised)
	}
	if err == nil {
		err = s.tree.Healed(parts...)
	}
	if err == nil && d.KeysLost() {
		err = s.Keys.Remove(keySalvaged)
		d.keysLost.Store(err != nil)
	}
	return err
}

// doubtUnsynced makes all partitions incomplete if the last start acknowledged writes
// before their sync and ended without Close (rule: unsynced-lost). It records whether this
// start acknowledges early. A checkpoint has not ended so: it is an older copy like any other, and
// must keep its horizons, or the pooling of several would bring deleted keys back.
func (d *Damage) doubtUnsynced() (err error) {
	s := d.store
	lazy, wasLazy := s.cfg.Sync != lsm.SyncAlways, s.Keys.Get(keyLazy) != nil
	if (wasLazy && !s.Self.FromCopy || lazy && d.KeysLost()) && d.replicated && defences.DoubtUnsynced {
		chain, err := s.storedChain()
		if n := len(chain); err == nil && n > 0 && len(chain[n-1].Members) > 1 { // else nobody has more
			err = s.tree.Doubt(0, LastToken, true)
			d.announce()
		}
		if err != nil {
			return err
		}
	}
	switch {
	case lazy && !wasLazy:
		err = s.Keys.setOrDefer(flag(keyLazy))
	case !lazy && wasLazy:
		if err = s.Keys.Remove(keyLazy); errors.Is(err, lsm.ErrNoSpace) {
			err = nil // the next start does it
		}
	}
	d.lazy = lazy && err == nil
	return err
}

// close records that all acknowledged writes are synced. It is the last write to the log.
func (d *Damage) close() error {
	if !d.lazy {
		return nil
	}
	return errs.FromEngine(d.store.Keys.Remove(keyLazy))
}
