package crdt

import (
	"slices"

	"example.com/kvstore/vclock"
)

// Renew returns the state in which what is left of m has the dot d, as if m had been made just now. The value stays
// the same, but no state that has yet to see d can remove it. m has had one of the old dots, which ascend.
//
// A later mutation of the same actor may stand in for m: it has added to the same counter, or added the same element.
// Its total or element gets the dot d too. found reports whether anything has had one of the old dots.
func (s State) Renew(m Mutation, old []vclock.Dot, d vclock.Dot) (next State, found bool) {
	r := renewal{m: m, old: old}
	next = State{s.kind, s.context.Add(d), r.store(s.store, Field{}, d)}
	return next, r.found
}

type renewal struct {
	m     Mutation
	old   []vclock.Dot
	found bool
}

// store renews the store of a field, or with the zero Field that of the whole value.
func (r *renewal) store(s store, of Field, d vclock.Dot) store {
	changed := of == r.m.Field && !r.m.Remove
	s.counter.totals = renew(r, s.counter.totals, changed, func(t total) total { return total{d, t.n} })
	s.counter.requests = renew(r, s.counter.requests, false, func(q request) request { return request{d, q.id, q.delta} })
	s.register = renew(r, s.register, false, func(a assigned) assigned { return assigned{d, a.value} })

	added := slices.Sorted(slices.Values(r.m.Add))
	s.set = slices.Clone(s.set)
	for i, e := range s.set {
		_, wasAdded := slices.BinarySearch(added, e.name)
		s.set[i].dots = renew(r, e.dots, changed && wasAdded, func(mark) mark { return mark(d) })
	}

	s.fields = slices.Clone(s.fields)
	for i, f := range s.fields {
		s.fields[i].store = r.store(f.store, Field{Name: f.name, Kind: f.kind}, d)
	}
	return s
}

// renew replaces the item that has one of the old dots. If there is none and orLater is set, it replaces a later
// one of the same actor.
func renew[T item[T]](r *renewal, items []T, orLater bool, renewed func(T) T) []T {
	i := slices.IndexFunc(items, func(it T) bool { return slices.Contains(r.old, it.at()) })
	r.found = r.found || i >= 0
	if i < 0 && orLater {
		first := r.old[0]
		i = slices.IndexFunc(items, func(it T) bool { return it.at().Actor == first.Actor && first.Less(it.at()) })
	}
	if i < 0 {
		return items
	}
	return insert(slices.Delete(slices.Clone(items), i, i+1), renewed(items[i]))
}
