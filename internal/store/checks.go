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
	// wasSubmitted is the fact that some node has given a write to its log.
	wasSubmitted keyDot
	// contentHashKey names the hash of what a coordinator has sent under a dot.
	contentHashKey keyDot
	// wasNewest is the fact that a write has been the newest at an owner.
	wasNewest struct {
		store *Store
		keyDot
	}
	// wasParentWrite is the fact that the newest record at an owner has been a strong one which began with a plain write.
	wasParentWrite wasNewest
	// arrivedSuperseded is the fact that an owner had stored a higher dot when it took a write.
	arrivedSuperseded wasNewest
	// highestDotKey names the highest dot of a plain or strong write that an owner has stored for a key. A loss or an epoch
	// may take records away, so it is of one moment.
	highestDotKey struct {
		store *Store
		Moment
		token uint64
	}
)

// highestStored gives that dot for the present moment, or zero.
func (s *Store) highestStored(token uint64) (name highestDotKey, dot vclock.Dot) {
	shadow := invariants.CurrentShadow()
	place := s.Place()
	if shadow == nil || place == nil {
		return name, dot
	}
	name = highestDotKey{s, s.Moment(place.Number), token}
	kept, _ := shadow.Load(name)
	dot, _ = kept.(vclock.Dot)
	return name, dot
}

// checkSubmitted checks that a dot names one write at all owners (I6), for a record on its way to the log.
func (s *Store) checkSubmitted(w *Write, rec *lsm.Record) {
	shadow := invariants.CurrentShadow()
	if shadow == nil {
		return
	}
	write := keyDot{rec.Token, rec.Max}
	shadow.Note(wasSubmitted(write))
	if w.Source != replica.Fresh || rec.Kind == lsm.Causal {
		return
	}
	content := lsm.Token(rec.Value) ^ uint64(rec.Kind) // Any hash will do.
	first, _ := shadow.LoadOrStore(contentHashKey(write), content)
	invariants.Check(first == content, "one-dot", "%q has two values under the dot %v", string(rec.Key), rec.Max)
	if _, highest := s.highestStored(rec.Token); rec.Max.Less(highest) {
		shadow.Note(arrivedSuperseded{s, write})
	}
}

// checkStored checks the answer to a record that has just become visible. The key of rec may be gone.
func (s *Store) checkStored(w *Write, rec *lsm.Record, n acceptedRecord, answer vclock.Dot) {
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
		deniesBase := use == paxos.Unused && shadow.Has(wasParentWrite(here))
		invariants.Check(!deniesBase, "plain-once", "says that %v is unused, but has held a strong write that began with it", rec.Max)
		deniesRecord := use == paxos.Overtaken && shadow.Has(here)
		invariants.Check(!deniesRecord, "receipts", "says that %v was overtaken, but has had it as its newest", rec.Max)
	}
	if rec.Newer.IsZero() {
		shadow.Note(here)
		shadow.Note(wasParentWrite{s, keyDot{rec.Token, n.parent}})
	}
	name, highest := s.highestStored(rec.Token)
	if rec.Kind != lsm.Causal && name.Moment == w.checksums.generation && highest.Less(rec.Max) {
		shadow.Store(name, rec.Max)
	}
}

// checkNewer checks that the engine's answer Newer is exact for a write that gets a vote or an objection. If it were
// too low an owner would vote for a write that it hides. If it were too high a write that reads have shown would be made again.
func (s *Store) checkNewer(shadow *invariants.Shadow, rec *lsm.Record) {
	if rec.Newer.IsZero() {
		late := shadow.Has(arrivedSuperseded{s, keyDot{rec.Token, rec.Max}})
		invariants.Check(!late, "superseded", "takes %v for its newest, but has stored a higher dot", rec.Max)
		return
	}
	exists := shadow.Has(wasSubmitted{rec.Token, rec.Newer})
	invariants.Check(exists, "plain-once", "objects to %v with %v, which is no write of that key", rec.Max, rec.Newer)
}

// A readCheck checks that no cache and no filter hides a write from a read.
type readCheck struct {
	highestDotKey
	stored vclock.Dot // before the read
}

func (s *Store) beginReadCheck(token uint64) (check readCheck) {
	if invariants.Enabled {
		check.highestDotKey, check.stored = s.highestStored(token)
	}
	return check
}

// verify takes what the read has found.
func (r *readCheck) verify(c *Copy) {
	if !c.Dot.Less(r.stored) || c.Causal {
		return
	}
	now, _ := r.store.highestStored(r.token)
	mayBePurged := !r.store.Horizons.purgeableUpTo(r.token).Less(r.stored)
	mayBeLost := now != r.highestDotKey || r.store.Damage.Any()
	invariants.Check(mayBePurged || mayBeLost, "synced-visible", "reads %v of a key for which it has stored %v", c.Dot, r.stored)
}
