package store

import (
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// These checks compare what an owner answers with what it has stored, which the shadow of package invariants knows
// exactly. They do nothing unless a simulation keeps that. The callers test invariants.Enabled.

// A keyDot is a write of a key.
type keyDot struct {
	token uint64
	dot   vclock.Dot
}

// These are the keys of the shadow.
type (
	// taken is the fact that some node has given a write to its log.
	taken keyDot
	// contentOf names the hash of what a coordinator has sent under a dot.
	contentOf keyDot
	// wasNewest is the fact that a write has been the newest at an owner.
	wasNewest struct {
		store *Store
		keyDot
	}
	// wasBase is the fact that the newest record at an owner has been a strong one which began with a plain write.
	wasBase wasNewest
	// cameLate is the fact that an owner had stored a higher dot when it took a write.
	cameLate wasNewest
	// highestOf names the highest dot of a plain or strong write that an owner has stored for a key. A loss or an epoch
	// may take records away, so it is of one moment.
	highestOf struct {
		store *Store
		Moment
		token uint64
	}
)

// highestStored gives that dot for the present moment, or zero.
func (s *Store) highestStored(token uint64) (name highestOf, dot vclock.Dot) {
	shadow := invariants.CurrentShadow()
	place := s.Place()
	if shadow == nil || place == nil {
		return name, dot
	}
	name = highestOf{s, s.Moment(place.Number), token}
	kept, _ := shadow.Load(name)
	dot, _ = kept.(vclock.Dot)
	return name, dot
}

// checkTaken checks that a dot names one write at all owners (I6), for a record on its way to the log.
func (s *Store) checkTaken(w *Write, rec *lsm.Record) {
	shadow := invariants.CurrentShadow()
	if shadow == nil {
		return
	}
	write := keyDot{rec.Token, rec.Max}
	shadow.Note(taken(write))
	if w.Source != replica.Fresh || rec.Kind == lsm.Causal {
		return
	}
	content := lsm.Token(rec.Value) ^ uint64(rec.Kind) // Any hash will do.
	first, _ := shadow.LoadOrStore(contentOf(write), content)
	invariants.Check(first == content, "one-dot", "%q has two values under the dot %v", string(rec.Key), rec.Max)
	if _, highest := s.highestStored(rec.Token); rec.Max.Less(highest) {
		shadow.Note(cameLate{s, write})
	}
}

// checkStored checks the answer to a record that has just become visible. The key of rec may be gone.
func (s *Store) checkStored(w *Write, rec *lsm.Record, n submitted, answer vclock.Dot) {
	shadow := invariants.CurrentShadow()
	if shadow == nil {
		return
	}
	here := wasNewest{s, keyDot{rec.Token, rec.Max}}
	if n.traced && rec.Kind != lsm.Causal && !s.Damage.Any() {
		s.checkNewer(shadow, rec)
	}
	if w.Source == replica.Fresh && answer.Strong() {
		use := paxos.UseOf(answer)
		deniesBase := use == paxos.Unused && shadow.Has(wasBase(here))
		invariants.Check(!deniesBase, "plain-once", "says that %v is unused, but has held a strong write that began with it", rec.Max)
		deniesRecord := use == paxos.Overtaken && shadow.Has(here)
		invariants.Check(!deniesRecord, "receipts", "says that %v was overtaken, but has had it as its newest", rec.Max)
	}
	if rec.Newer.IsZero() {
		shadow.Note(here)
		shadow.Note(wasBase{s, keyDot{rec.Token, n.base}})
	}
	name, highest := s.highestStored(rec.Token)
	if rec.Kind != lsm.Causal && name.Moment == w.tally.moment && highest.Less(rec.Max) {
		shadow.Store(name, rec.Max)
	}
}

// checkNewer checks that the engine's answer Newer is exact for a write that gets a vote or an objection. If it were
// too low an owner would vote for a write that it hides. If it were too high a write that reads have shown would be made again.
func (s *Store) checkNewer(shadow *invariants.Shadow, rec *lsm.Record) {
	if rec.Newer.IsZero() {
		late := shadow.Has(cameLate{s, keyDot{rec.Token, rec.Max}})
		invariants.Check(!late, "superseded", "takes %v for its newest, but has stored a higher dot", rec.Max)
		return
	}
	exists := shadow.Has(taken{rec.Token, rec.Newer})
	invariants.Check(exists, "plain-once", "objects to %v with %v, which is no write of that key", rec.Max, rec.Newer)
}

// A readCheck checks that no cache and no filter hides a write from a read.
type readCheck struct {
	highestOf
	stored vclock.Dot // before the read
}

func (s *Store) beginReadCheck(token uint64) (check readCheck) {
	if invariants.Enabled {
		check.highestOf, check.stored = s.highestStored(token)
	}
	return check
}

// end takes what the read has found.
func (r *readCheck) end(c *Copy) {
	if !c.Dot.Less(r.stored) || c.Causal {
		return
	}
	now, _ := r.store.highestStored(r.token)
	mayBePurged := !r.store.Horizons.purgeable(r.token).Less(r.stored)
	mayBeLost := now != r.highestOf || r.store.Damage.Any()
	invariants.Check(mayBePurged || mayBeLost, "synced-visible", "reads %v of a key for which it has stored %v", c.Dot, r.stored)
}
