package crdt

import (
	"slices"

	"example.com/kvstore/vclock"
)

// Renew returns the state in which what is left of one mutation has the dot d, as if that had been made
// just now. The mutation has had one of the old dots. found is false if nothing is left of it. The value
// stays the same, but no state that has yet to see d can remove it.
func (s State) Renew(old []vclock.Dot, d vclock.Dot) (next State, found bool) {
	r := renewal{old: old}
	next = State{s.kind, s.context.Add(d), r.store(s.store, d)}
	return next, r.found
}

type renewal struct {
	old   []vclock.Dot
	found bool
}

func (r *renewal) store(s store, d vclock.Dot) store {
	s.counter.totals = renew(r, s.counter.totals, func(t total) total { return total{d, t.n} })
	s.counter.requests = renew(r, s.counter.requests, func(q request) request { return request{d, q.id, q.delta} })
	s.register = renew(r, s.register, func(a assigned) assigned { return assigned{d, a.value} })
	s.set, s.fields = slices.Clone(s.set), slices.Clone(s.fields)
	for i := range s.set {
		s.set[i].dots = renew(r, s.set[i].dots, func(mark) mark { return mark(d) })
	}
	for i := range s.fields {
		s.fields[i].store = r.store(s.fields[i].store, d)
	}
	return s
}

// renew replaces the item that has one of the old dots.
func renew[T item[T]](r *renewal, items []T, renewed func(T) T) []T {
	i := slices.IndexFunc(items, func(it T) bool { return slices.Contains(r.old, it.at()) })
	if i < 0 {
		return items
	}
	r.found = true
	return insert(slices.Delete(slices.Clone(items), i, i+1), renewed(items[i]))
}
