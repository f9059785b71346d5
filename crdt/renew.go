package crdt

import (
	"slices"

	"example.com/kvstore/vclock"
)

// Renew returns the state in which what is left of m has the dot d, as if m had been made just now. The value stays
// the same, but no state that has yet to see d can remove it. m has had one of the old dots.
//
// A later mutation of the same actor may stand in for m: it has added to the same counter, or added the same element.
// Its total or element gets the dot d too. found reports whether anything has had one of the old dots.
func (s State) Renew(m Mutation, old []vclock.Dot, d vclock.Dot) (next State, found bool) {
	r := dotRenewal{m: m, old: slices.SortedFunc(slices.Values(old), vclock.Dot.Compare)}
	next = State{s.kind, s.context.Add(d), r.renewStore(s.store, Field{}, d)}
	return next, r.found
}

// AddedByBallots returns the dots of vclock.StrongActor under which a counter or set has gained what h has not seen.
// The mutation stands for all these additions in Renew.
func (s State) AddedByBallots(h vclock.History) (m Mutation, dots []vclock.Dot) {
	isNew := func(d vclock.Dot) bool { return d.Strong() && !h.Contains(d) }
	m.Kind = s.kind
	for _, t := range s.store.counter.totals {
		if isNew(t.dot) {
			dots = append(dots, t.dot)
		}
	}
	for _, q := range s.store.counter.requests {
		if isNew(q.dot) {
			dots = append(dots, q.dot)
		}
	}
	for _, e := range s.store.set {
		if newest := e.dots[len(e.dots)-1].itemDot(); isNew(newest) {
			m.Add = append(m.Add, e.name)
			dots = append(dots, newest)
		}
	}
	slices.SortFunc(dots, vclock.Dot.Compare)
	return m, slices.Compact(dots)
}

type dotRenewal struct {
	m     Mutation
	old   []vclock.Dot // ascending
	found bool
}

// renewStore renews the store of a field, or with the zero Field that of the whole value.
func (r *dotRenewal) renewStore(s store, target Field, d vclock.Dot) store {
	changed := target == r.m.Field && !r.m.Remove
	s.counter.totals = renewItemDot(r, s.counter.totals, changed, func(t actorTotal) actorTotal { return actorTotal{d, t.n} })
	s.counter.requests = renewItemDot(r, s.counter.requests, false, func(q countedRequest) countedRequest { return countedRequest{d, q.id, q.delta} })
	s.register = renewItemDot(r, s.register, false, func(a registerValue) registerValue { return registerValue{d, a.value} })

	added := slices.Sorted(slices.Values(r.m.Add))
	s.set = slices.Clone(s.set)
	for i, e := range s.set {
		_, wasAdded := slices.BinarySearch(added, e.name)
		s.set[i].dots = renewItemDot(r, e.dots, changed && wasAdded, func(elementDot) elementDot { return elementDot(d) })
	}

	s.fields = slices.Clone(s.fields)
	for i, f := range s.fields {
		s.fields[i].store = r.renewStore(f.store, Field{Name: f.name, Kind: f.kind}, d)
	}
	return s
}

// renewItemDot replaces the item that has one of the old dots. If there is none and orLater is set, it replaces a later
// one of the same actor.
func renewItemDot[T dottedItem[T]](r *dotRenewal, items []T, orLater bool, renewed func(T) T) []T {
	i := slices.IndexFunc(items, func(it T) bool {
		_, isOld := slices.BinarySearchFunc(r.old, it.itemDot(), vclock.Dot.Compare)
		return isOld
	})
	r.found = r.found || i >= 0
	if i < 0 && orLater {
		first := r.old[0]
		i = slices.IndexFunc(items, func(it T) bool { return it.itemDot().Actor == first.Actor && first.Less(it.itemDot()) })
	}
	if i < 0 {
		return items
	}
	return insert(slices.Delete(slices.Clone(items), i, i+1), renewed(items[i]))
}
