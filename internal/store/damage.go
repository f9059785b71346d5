package store

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Damage knows what this node may have lost: a table or a part of the log that was set
// aside, writes that were never synced, or all that an older copy of the directory lacks.
// The engine keeps the damaged ranges across restarts and refuses reads of them. Of the
// partitions they touch the node is an incomplete owner (rule: incomplete-owner):
//
//	          Found, MarkOlderCopy         Assess
//	complete ─────────────> incomplete ───────────> horizons forgotten, new causal actor
//	    ▲                                                    │
//	    └────── Healed ────── package repair has exchanged with enough owners
//
// An incomplete owner still takes writes, unless it is replacing a lost directory.
type Damage struct {
	store      *Store
	replicated bool // others have copies, so the node goes on without a damaged file
	asyncSync  bool // keyAsyncSync is set

	assessed    atomic.Pointer[Loss]
	losses      atomic.Uint64 // counts the times that data was found to be lost
	lossSignal  run.Signal    // set at each of them
	quarantined run.Signal    // set when the engine has set a file aside
	keysLost    atomic.Bool   // see KeysLost
	// unwritable are the partitions that a replacement has not got back yet, or nil.
	unwritable atomic.Pointer[ring.Set]

	markingStale run.Semaphore // held across the sync; guards doubted
	markedStale  bool
}

// A Loss is the damage that was known at one moment.
type Loss struct {
	// Partitions is how many owned partitions it touches.
	Partitions int
	// UpTo is a stamp that no lost record is above.
	UpTo uint64

	ranges []lsm.Range
	losses uint64
}

// HealsAfter is the least time between a loss and its healing. By then Loss.UpTo, which is
// one MaxClockOffset ahead, is behind all clocks. A read that takes less may count on what
// an owner answered at its beginning, so this is no shorter than reads usually take.
func (d *Damage) HealsAfter() time.Duration { return max(2*d.store.life.MaxClockOffset, time.Second) }

// Found is told by the engine that a range is damaged. It never blocks.
func (d *Damage) Found(lsm.Range) {
	d.signalLoss()
	d.quarantined.Set()
}

func (d *Damage) signalLoss() {
	d.losses.Add(1)
	d.lossSignal.Set()
}

// News wakes the one goroutine that heals.
func (d *Damage) News() <-chan struct{} { return d.lossSignal }

// Any reports whether there is anything to heal.
func (d *Damage) Any() bool { return len(d.store.tree.Damaged()) > 0 || d.KeysLost() }

// Since reports whether more was lost after l was assessed. It is true of the zero Loss.
func (d *Damage) Since(l Loss) bool { return l.losses != d.losses.Load() }

// Incomplete are the partitions of which data may be missing, or nil if nothing is damaged.
func (d *Damage) Incomplete() ring.Set {
	return partitionsInRanges(d.store.Place(), d.store.tree.Damaged())
}

// LostSynced is the part of Incomplete where more than unsynced writes may be missing.
func (d *Damage) LostSynced() ring.Set {
	unsynced := func(r lsm.Range) bool { return r.File == 0 }
	return partitionsInRanges(d.store.Place(), slices.DeleteFunc(slices.Clone(d.store.tree.Damaged()), unsynced))
}

func partitionsInRanges(place *Place, ranges []lsm.Range) ring.Set {
	if place == nil || len(ranges) == 0 {
		return nil
	}
	set := place.Ring.NewSet()
	for _, r := range ranges {
		for p := place.Ring.Partition(r.Lo); r.Lo <= LastToken && p <= place.Ring.Partition(r.Hi); p++ {
			set.Add(p)
		}
	}
	return set
}

// clipToPartitions gives the parts of the ranges that lie in the partitions.
func clipToPartitions(place *Place, ranges []lsm.Range, partitions ring.Set) (parts []lsm.Range) {
	for _, r := range ranges {
		for p := range partitions.All() {
			part := r
			lo, hi := place.Tokens(p)
			part.Lo = max(r.Lo, lo)
			part.Hi = min(r.Hi, hi)
			if part.Lo <= part.Hi {
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// MarkOlderCopy makes all partitions incomplete, durably and once a start, because the directory
// has turned out to be an older copy of itself (rule: older-copy).
func (d *Damage) MarkOlderCopy(why string) error {
	d.markingStale.Lock()
	defer d.markingStale.Unlock()
	if d.markedStale {
		return nil
	}
	log := d.store.life.Logger
	log.Error("kvstore: this node's directory is an older copy of itself; what it may lack comes from the other owners", "why", why)
	if err := d.store.markStale(); err != nil {
		log.Error("kvstore: the directory is not trusted, but that cannot be noted", "err", err)
		return err
	}
	d.markedStale = true
	d.signalLoss()
	return nil
}

// Assess does, durably, what must precede any read of what is left: it forgets the
// horizons of the damaged partitions and replaces the causal actor. Where only unsynced writes
// are lost an owner keeps its horizon: a round has synced all behind it (rule: kept-horizon).
func (d *Damage) Assess() (Loss, error) {
	s := d.store
	l := Loss{losses: d.losses.Load(), ranges: s.tree.Damaged()}
	partitions := s.Place().Held.Intersect(d.Incomplete())
	l.Partitions = partitions.Len()
	if !d.KeysLost() {
		keepHorizon := s.Place().Owned.Without(d.LostSynced())
		partitions = partitions.Without(keepHorizon)
	}
	err := s.Horizons.Forget(partitions)
	if err == nil && partitions.Len() > 0 {
		// The archive's hold is void, since a heal does not bring back the deletes that others have purged.
		err = s.Hold.Release()
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if err == nil {
		l.UpTo, err = s.replaceCausalActor()
	}
	if err != nil {
		return Loss{}, err
	}
	d.assessed.Store(&l)
	return l, nil
}

// Assessed is the last result of Assess, or the zero Loss.
func (d *Damage) Assessed() Loss { return *cmp.Or(d.assessed.Load(), &Loss{}) }

// HealsIn is how long the healing of l has to wait: others must not close what lies ahead of
// their clocks.
func (d *Damage) HealsIn(l Loss) time.Duration {
	return vclock.StampTime(l.UpTo).Add(d.HealsAfter() - d.store.life.MaxClockOffset).Sub(d.store.Clock.Time())
}

// DismissUnowned declares healed what was lost of partitions that this node does not own.
func (d *Damage) DismissUnowned() error {
	d.store.changing.Lock() // Without the lock the node might gain one of the partitions meanwhile.
	defer d.store.changing.Unlock()
	ranges := d.store.tree.Damaged()
	place := d.store.Place()
	if defences.Incomplete {
		ranges = clipToPartitions(place, ranges, partitionsInRanges(place, ranges).Without(place.Held))
	}
	err := d.store.tree.Healed(ranges...)
	if d.Replacing() {
		d.refuseWrites(place)
	}
	return err
}

// Healed makes this node a complete owner of the partitions again, with the horizons that
// its sources had, unless something has changed since the healing began.
func (d *Damage) Healed(l Loss, partitions ring.Set, horizons []vclock.Dot, began Moment) error {
	s, t := d.store, d.store.Horizons.currentTable()
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.Unchanged(began); err != nil {
		return err
	}
	if defences.HealBlanket {
		if err := s.Ballots.promiseRangesLocked(partitions, l.UpTo, s.Place().recoveryMaySkipOwner(partitions)); err != nil {
			return err
		}
	}
	// No ballot or closed timestamp that this directory has lost is above l.UpTo; one of a predecessor may be.
	for p := range partitions.All() {
		t.closeUpTo(p, max(l.UpTo, horizons[p].Stamp))
		t.recorded[p].Store(horizons[p].Stamp)
	}
	err := s.Horizons.saveLocked(partitions) // This also syncs the records that the heal has fetched.
	if err == nil {
		err = errs.FromEngine(s.tree.Healed(clipToPartitions(s.Place(), l.ranges, partitions)...))
	}
	if err != nil {
		t.resetHorizons(partitions) // With these horizons Take would ignore the deletes of the next attempt.
		return err
	}
	for p := range partitions.All() {
		t.purgeable[p].Store(horizons[p].Stamp)
	}
	if d.Replacing() {
		d.refuseWrites(s.Place())
	}
	return nil
}

// What follows is about losses that Open finds, and losses of the node's own state.

const (
	// maxSalvageAttempts bounds the damaged files that Open meets among the node's own keys.
	maxSalvageAttempts = 64
	// quarantineTimeout is how long it waits for the engine to set one of them aside.
	quarantineTimeout = 10 * time.Second
)

// KeysLost reports whether some of the node's own state may be gone from both disk and
// memory. That lasts until RestoreKeys.
func (d *Damage) KeysLost() bool { return d.keysLost.Load() }

// loadKeys reads the node's own state, or what is left of it.
func (d *Damage) loadKeys() error {
	s := d.store
	d.signalLoss()
	for range maxSalvageAttempts {
		err := s.Keys.load()
		switch parts := d.damagedSystemRanges(); {
		case err == nil:
			d.keysLost.Store(s.Keys.Get(keySalvaged) != nil)
			return nil
		case !d.replicated || !errors.Is(err, lsm.ErrCorrupt):
			return err
		case len(parts) == 0:
			if _, late := run.Wait(s.life.Context(), run.Now().Add(quarantineTimeout), d.quarantined); late != nil {
				return err
			}
		default:
			// If the key's old dot cannot be read, the time is the best guess for a higher one.
			old, _, _ := s.tree.ReadToken(lsm.SystemToken, []byte(keySalvaged))
			mark := keyRecord(flagSetting(keySalvaged), lsm.Value, max(old.Max.Stamp+1, vclock.NewStamp(s.life.Clock())))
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

// damagedSystemRanges are the parts of the damaged ranges that hold the node's own state.
func (d *Damage) damagedSystemRanges() (parts []lsm.Range) {
	for _, r := range d.store.tree.Damaged() {
		r.Lo = max(r.Lo, lsm.FirstSystemToken)
		if r.Lo <= r.Hi {
			parts = append(parts, r)
		}
	}
	return parts
}

// RestoreKeys writes the node's own state again if some of it was lost. What memory does
// not have either may include a closed timestamp, so the node then closes all that it may have closed.
// compensate makes up for what other packages lost; it gets that closed timestamp, or 0.
func (d *Damage) RestoreKeys(l Loss, compensate func(closed uint64) error) error {
	s, parts := d.store, d.damagedSystemRanges()
	if len(parts) == 0 && !d.KeysLost() {
		return nil
	}
	var closed uint64
	err := s.Keys.rewrite()
	if err == nil && d.KeysLost() {
		all := s.Place().Ring.Select(func(int) bool { return true })
		s.changing.Lock()
		s.Horizons.currentTable().closeAll(all, l.UpTo)
		closed, err = l.UpTo, s.Horizons.saveLocked(all)
		s.changing.Unlock()
	}
	if err == nil {
		err = compensate(closed)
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

// markUnsyncedLoss makes all partitions incomplete if the last start acknowledged writes
// before their sync and ended without Close (rule: unsynced-lost). It records whether this
// start acknowledges early. A checkpoint has not ended so: it is an older copy like any other, and
// must keep its horizons, or the pooling of several would bring deleted keys back.
func (d *Damage) markUnsyncedLoss() (err error) {
	s := d.store
	lazy, wasLazy := s.cfg.Sync != lsm.SyncAlways, s.Keys.Get(keyAsyncSync) != nil
	crashedLazy := wasLazy && !s.Self.FromCopy
	mayHaveLostFlag := lazy && d.KeysLost()
	mayLackWrites := crashedLazy || mayHaveLostFlag
	if mayLackWrites && d.replicated && defences.DoubtUnsynced {
		chain, err := s.storedChain()
		hasOthers := err == nil && len(chain) > 0 && len(chain[len(chain)-1].Members) > 1
		if hasOthers { // The only member has nobody to get the writes back from.
			err = s.tree.Doubt(0, LastToken, true)
			d.signalLoss()
		}
		if err != nil {
			return err
		}
	}
	switch {
	case lazy && !wasLazy:
		err = s.Keys.setOrDefer(flagSetting(keyAsyncSync))
	case !lazy && wasLazy:
		err = s.Keys.Remove(keyAsyncSync)
		if errors.Is(err, lsm.ErrNoSpace) {
			err = nil // The next start removes the key.
		}
	}
	d.asyncSync = lazy && err == nil
	return err
}

// close records that all acknowledged writes are synced. It is the last write to the log.
func (d *Damage) close() error {
	if !d.asyncSync {
		return nil
	}
	return errs.FromEngine(d.store.Keys.Remove(keyAsyncSync))
}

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
	if lost := partitionsInRanges(place, d.store.tree.Damaged()); lost != nil && defences.RefuseWrites {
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
			return nil, fmt.Errorf("taking the place of another directory: %w", errs.FromEngine(err))
		}
	}
	s.JoinFence.HasData()
	d.keysLost.Store(true) // The promises and closed timestamps of the old directory are lost with it.
	d.refuseWrites(place)
	d.signalLoss()
	return []Setting{flagSetting(keyReplacing), flagSetting(keySalvaged)}, nil
}

// CheckReplacing goes on with a replacement that was begun, in an earlier start too, or
// records that it is over. Where its key may have been lost it is presumed to be there.
func (d *Damage) CheckReplacing() error {
	s := d.store
	begun := s.Keys.Get(keyReplacing) != nil
	presumed := !begun && d.KeysLost() && s.Place().Predecessors(s.Self.UID) != nil
	if !begun && !presumed {
		return nil
	}
	d.refuseWrites(s.Place())
	switch {
	case !d.Replacing():
		return s.Keys.Remove(keyReplacing)
	case !begun:
		return s.Keys.setOrDefer(flagSetting(keyReplacing))
	}
	return nil
}
