package store

import (
	"cmp"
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
//	          Found, Doubt                Assess
//	complete ─────────────> incomplete ───────────> horizons forgotten, new causal actor
//	    ▲                                                    │
//	    └────── Healed ────── package repair has exchanged with enough owners
//
// An incomplete owner still takes writes, unless it is replacing a lost directory.
type Damage struct {
	store      *Store
	replicated bool // others have copies, so the node goes on without a damaged file
	lazy       bool // keyLazy is set

	assessed atomic.Pointer[Loss]
	losses   atomic.Uint64 // counts the times that data was found to be lost
	news     run.Signal    // set at each of them
	setAside run.Signal    // set when the engine has set a file aside
	keysLost atomic.Bool   // see KeysLost
	// unwritable are the partitions that a replacement has not got back yet, or nil.
	unwritable atomic.Pointer[ring.Set]

	doubting run.Semaphore // held across the sync; guards doubted
	doubted  bool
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
	d.announce()
	d.setAside.Set()
}

func (d *Damage) announce() {
	d.losses.Add(1)
	d.news.Set()
}

// News wakes the one goroutine that heals.
func (d *Damage) News() <-chan struct{} { return d.news }

// Any reports whether there is anything to heal.
func (d *Damage) Any() bool { return len(d.store.tree.Damaged()) > 0 || d.KeysLost() }

// Since reports whether more was lost after l was assessed. It is true of the zero Loss.
func (d *Damage) Since(l Loss) bool { return l.losses != d.losses.Load() }

// Incomplete are the partitions of which data may be missing, or nil if nothing is damaged.
func (d *Damage) Incomplete() ring.Set { return touched(d.store.Place(), d.store.tree.Damaged()) }

// LostSynced is the part of Incomplete where more than unsynced writes may be missing.
func (d *Damage) LostSynced() ring.Set {
	unsynced := func(r lsm.Range) bool { return r.File == 0 }
	return touched(d.store.Place(), slices.DeleteFunc(slices.Clone(d.store.tree.Damaged()), unsynced))
}

func touched(place *Place, ranges []lsm.Range) ring.Set {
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

// clip gives the parts of the ranges that lie in the partitions.
func clip(place *Place, ranges []lsm.Range, partitions ring.Set) (parts []lsm.Range) {
	for _, r := range ranges {
		for p := range partitions.All() {
			part := r
			lo, hi := place.Tokens(p)
			if part.Lo, part.Hi = max(r.Lo, lo), min(r.Hi, hi); part.Lo <= part.Hi {
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// Doubt makes all partitions incomplete, durably and once a start, because the directory
// has turned out to be an older copy of itself (rule: older-copy).
func (d *Damage) Doubt(why string) error {
	d.doubting.Lock()
	defer d.doubting.Unlock()
	if d.doubted {
		return nil
	}
	log := d.store.life.Logger
	log.Error("kvstore: this node's directory is an older copy of itself; what it may lack comes from the other owners", "why", why)
	if err := d.store.doubtAsOlder(); err != nil {
		log.Error("kvstore: the directory is not trusted, but that cannot be noted", "err", err)
		return err
	}
	d.doubted = true
	d.announce()
	return nil
}

// Assess does, durably, what must precede any read of what is left: it forgets the
// horizons of the damaged partitions and replaces the causal actor. Where only unsynced writes
// are lost an owner keeps its horizon: a round has synced all behind it (rule: kept-horizon).
func (d *Damage) Assess() (Loss, error) {
	s := d.store
	l := Loss{losses: d.losses.Load(), ranges: s.tree.Damaged()}
	partitions := s.Place().Held.Intersect(d.Incomplete())
	if l.Partitions = partitions.Len(); !d.KeysLost() {
		partitions = partitions.Without(s.Place().Owned.Without(d.LostSynced()))
	}
	err := s.Horizons.Forget(partitions)
	if err == nil && partitions.Len() > 0 { // a heal does not bring back the deletes that others have purged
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

// HealsIn is how long the healing of l has to wait: others must not promise what lies ahead of
// their clocks.
func (d *Damage) HealsIn(l Loss) time.Duration {
	return vclock.StampTime(l.UpTo).Add(d.HealsAfter() - d.store.life.MaxClockOffset).Sub(d.store.Clock.Time())
}

// DismissUnowned declares healed what was lost of partitions that this node does not own.
func (d *Damage) DismissUnowned() error {
	d.store.changing.Lock() // or it might gain one of them meanwhile
	defer d.store.changing.Unlock()
	ranges, place := d.store.tree.Damaged(), d.store.Place()
	if defences.Incomplete {
		ranges = clip(place, ranges, touched(place, ranges).Without(place.Held))
	}
	err := d.store.tree.Healed(ranges...)
	if d.Replacing() {
		d.refuseWrites(place)
	}
	return err
}

// Healed makes this node a complete owner of the partitions again, with the horizons that
// its sources had, unless something has changed since the healing began.
func (d *Damage) Healed(l Loss, partitions ring.Set, floors []vclock.Dot, began Moment) error {
	s, t := d.store, d.store.Horizons.current()
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.Unchanged(began); err != nil {
		return err
	}
	if defences.HealFloor {
		if err := s.Ballots.assumeLocked(partitions, l.UpTo); err != nil {
			return err
		}
	}
	// No lost promise of this directory is above l.UpTo; one of a predecessor may be.
	for p := range partitions.All() {
		t.promise(p, max(l.UpTo, floors[p].Stamp))
		t.recorded[p].Store(floors[p].Stamp)
	}
	err := s.Horizons.saveLocked(partitions) // also syncs what was fetched
	if err == nil {
		err = errs.FromEngine(s.tree.Healed(clip(s.Place(), l.ranges, partitions)...))
	}
	if err != nil {
		t.forget(partitions) // or Take would ignore the deletes of the next attempt
		return err
	}
	for p := range partitions.All() {
		t.purgeable[p].Store(floors[p].Stamp)
	}
	if d.Replacing() {
		d.refuseWrites(s.Place())
	}
	return nil
}
