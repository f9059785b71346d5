package crdt

import (
	"slices"

	"example.com/kvstore/vclock"
)

// Renew retags the surviving effects of the mutation m with newDot, as if m had just been applied. The mutation
// must have been applied under one of oldDots. The value stays the same, but merging with a state that has not seen
// newDot can no longer remove those effects. The result found reports whether any item had one of oldDots.
//
// A later mutation by the same actor may have absorbed m, by adding to the same counter or adding the same set
// element. That counter total or set element is then retagged instead.
func (s State) Renew(m Mutation, oldDots []vclock.Dot, newDot vclock.Dot) (next State, found bool) {
	r := dotRenewal{m: m, old: slices.SortedFunc(slices.Values(oldDots), vclock.Dot.Compare)}
	next = State{s.kind, s.context.Add(newDot), r.renewStore(s.store, Field{}, newDot)}
	return next, r.found
}

// AddedByBallots returns the dots of the counter increments and set additions that were written through Paxos and
// are not in the given history. It also returns a mutation that stands for all of them. Both results are meant to
// be passed to Renew.
func (s State) AddedByBallots(seen vclock.History) (m Mutation, dots []vclock.Dot) {
	isNew := func(d vclock.Dot) bool { return d.Strong() && !seen.Contains(d) }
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

// A dotRenewal holds the state of one call of Renew.
type dotRenewal struct {
	m Mutation
	// old holds the dots to replace, in ascending order.
	old   []vclock.Dot
	found bool
}

// renewStore replaces the dots listed in r.old with d throughout s. target names the map field that s belongs to,
// and is zero if s is the top-level value.
func (r *dotRenewal) renewStore(s store, target Field, d vclock.Dot) store {
	changed := target == r.m.Field && !r.m.Remove
	s.counter.totals = renewItemDot(r, s.counter.totals, changed, func(t actorTotal) actorTotal { return actorTotal{d, t.n} })
	s.counter.requests = renewItemDot(r, s.counter.requests, false, func(q countedRequest) countedRequest {
		return countedRequest{d, q.id, q.delta}
	})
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

// renewItemDot finds the item whose dot is in r.old and replaces it with withNewDot(item). If there is no such item
// and orLater is set, it replaces a later item of the same actor.
func renewItemDot[T dottedItem[T]](r *dotRenewal, items []T, orLater bool, withNewDot func(T) T) []T {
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
	return insertByDot(slices.Delete(slices.Clone(items), i, i+1), withNewDot(items[i]))
}
