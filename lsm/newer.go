package lsm

import (
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/vclock"
)

// newer gives Record.Newer for r, which has just been joined into the active memtable. That has held the
// dot inActive above r's own, or zero.
//
// Memtables are asked for the key. A table is only asked for its highest dot, which may be another key's,
// unless r wants an exact answer. What was lost, or cannot be read, counts as held in either case.
func (v *version) newer(t *Tree, r *Record, inActive vclock.Dot) vclock.Dot {
	inMemory, bound := higher(inActive, v.newerInSealed(r)), v.tableBound(t, r)
	switch rough := higher(inMemory, bound); {
	case !r.Exact || rough.IsZero():
		return higher(rough, v.lostBound(r))
	case r.Kind == Causal:
		return v.covering(t, r, higher(rough, v.lostBound(r)))
	case bound.IsZero():
		return higher(inMemory, v.lostBound(r))
	}
	return higher(inMemory, v.newerInTables(t, r, higher(bound, v.lostBound(r))))
}

func higher(a, b vclock.Dot) vclock.Dot {
	if a.Less(b) {
		return b
	}
	return a
}

// above gives d if it is above r's dot, and otherwise zero.
func above(d vclock.Dot, r *Record) vclock.Dot {
	if r.Max.Less(d) {
		return d
	}
	return vclock.Dot{}
}

func (v *version) newerInSealed(r *Record) (newer vclock.Dot) {
	for _, m := range v.mems[1:] {
		if !m.above(r.Max) {
			continue
		}
		if old, ok := m.Get(r.Token, r.Key); ok {
			newer = higher(newer, above(old.Max, r))
		}
	}
	return newer
}

// lostBound is the highest dot above r's that a damaged range may have had of its key.
func (v *version) lostBound(r *Record) (bound vclock.Dot) {
	for i := range v.damaged {
		if d := &v.damaged[i]; d.Lo <= r.Token && r.Token <= d.Hi && d.MaxDot != unknownDot {
			bound = higher(bound, above(d.MaxDot, r))
		}
	}
	return bound
}

// tableBound is the highest dot of the first table that may hold r's key with a dot above r's, or zero.
// It reads no file.
func (v *version) tableBound(t *Tree, r *Record) vclock.Dot {
	if worst.Bounds && (r.Token^r.Max.Stamp>>16)&1 == 1 && r.Token < FirstSystemToken {
		return vclock.Dot{Stamp: r.Max.Stamp + 1, Actor: LocalActor}
	}
	runs := v.slices[t.slice(r.Token)]
	if len(runs) == 0 || !r.Max.Less(runs[0].maxDot) {
		return vclock.Dot{}
	}
	in := t.metadata.grace.enter(int(r.Token % readSlots))
	defer leave(in)
	for _, u := range runs {
		if !r.Max.Less(u.maxDot) {
			break
		}
		if f := u.find(r.Token); f != nil && r.Max.Less(f.MaxDot) && f.admits(r.Token) && !v.hides(f, r.Token) {
			return f.MaxDot
		}
	}
	return vclock.Dot{}
}

// newerInTables looks the key of the plain record r up in the tables that have dots above r's. It gives
// bound if one of them cannot be read.
func (v *version) newerInTables(t *Tree, r *Record, bound vclock.Dot) vclock.Dot {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	defer func() { l.r = Record{} }()
	l.r, l.found = *r, true // so the lookup ends at the first table that is older
	if l.tables(t, v, r.Token, r.Key) != nil {
		return bound
	}
	return above(l.r.Max, r)
}

// covering gives the dot above the causal record r that takes the place of r's newest write: the key's
// floor, or a later dot of the same actor. Other actors' dots stand beside it. It gives bound if the key
// cannot be read.
func (v *version) covering(t *Tree, r *Record, bound vclock.Dot) vclock.Dot {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	defer func() { l.r = Record{} }()
	l.memory(t, v, r.Token, r.Key)
	if l.tables(t, v, r.Token, r.Key) != nil {
		return bound
	}
	if l.r.Kind != Causal {
		return above(l.r.Max, r)
	}
	held, err := vclock.DecodeSet(l.r.Value)
	if err != nil {
		return bound
	}
	covering := held.Floor
	for _, d := range held.V {
		if d.Actor == r.Max.Actor {
			covering = higher(covering, d)
		}
	}
	return above(covering, r)
}

// mayReadTables reports whether a file may have to be read to tell Newer of some record in a batch.
func (t *Tree) mayReadTables(batch []Record) bool {
	if len(batch) == 0 {
		return false
	}
	slot := int(batch[0].Token % readSlots)
	v := t.acquire(slot)
	if v == nil {
		return false
	}
	defer t.release(v, slot)
	for i := range batch {
		if r := &batch[i]; r.Exact && (r.Kind == Causal || !v.tableBound(t, r).IsZero()) {
			return true
		}
	}
	return false
}
