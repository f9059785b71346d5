package crdt

import (
	"slices"

	"example.com/kvstore/vclock"
)

// Renew gives an already applied mutation m the new ID newDot, without changing the value. oldDots lists the IDs
// under which m may have been applied, and found reports whether s held any of them.
//
// Renew protects m in a merge with a state that claims to have seen the old IDs but lacks m. Without a new ID, the
// merge would treat m's data as removed.
//
// A later change by the same actor may have overwritten m's ID, by incrementing the same counter or adding the same
// element. That later change then gets the new ID.
func (s State) Renew(m Mutation, oldDots []vclock.Dot, newDot vclock.Dot) (next State, found bool) {
	r := mutationDotReplacer{m: m, old: slices.SortedFunc(slices.Values(oldDots), vclock.Dot.Compare)}
	r.added = slices.Sorted(slices.Values(m.Add))
	next = State{s.kind, s.context.Add(newDot), r.replaceDots(s.store, Field{}, newDot)}
	return next, r.found
}

// AddedByBallots returns the changes in s that were written through Paxos and are not in the given history. It
// finds counter increments, set additions, and changes to a map's counters and registers.
//
// The results are meant as arguments for [State.Renew]: unseenPaxosChanges combines the changes, and dots lists their
// IDs. If s is a map, unseenPaxosChanges.Add merely names the changed counters, so unseenPaxosChanges must not be
// passed to Apply.
func (s State) AddedByBallots(seen vclock.History) (unseenPaxosChanges Mutation, dots []vclock.Dot) {
	isNew := func(d vclock.Dot) bool { return d.Strong() && !seen.Contains(d) }
	unseenPaxosChanges.Kind = s.kind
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
			unseenPaxosChanges.Add = append(unseenPaxosChanges.Add, e.name)
			dots = append(dots, newest)
		}
	}
	for _, f := range s.store.fields.fieldsThatMayHaveDot(isNew) {
		for _, t := range f.store.counter.totals {
			if isNew(t.dot) {
				unseenPaxosChanges.Add = append(unseenPaxosChanges.Add, f.Name)
				dots = append(dots, t.dot)
			}
		}
		for _, v := range f.store.register {
			if isNew(v.dot) {
				dots = append(dots, v.dot)
			}
		}
	}
	slices.SortFunc(dots, vclock.Dot.Compare)
	return unseenPaxosChanges, slices.Compact(dots)
}

// A mutationDotReplacer replaces the old IDs (dots) of a mutation with a new ID during one call of State.Renew.
type mutationDotReplacer struct {
	m Mutation
	// old holds the dots to replace, in ascending order.
	old []vclock.Dot
	// added holds the set elements that the mutation adds, or the map counters that it changes, sorted by name.
	added []string
	found bool
}

// mutationAddsTo reports whether the mutation adds to the given map field, or to the top-level value if target is zero.
func (r *mutationDotReplacer) mutationAddsTo(target Field) bool {
	if r.m.Field == (Field{}) && target.Kind == CounterKind {
		// State.AddedByBallots describes changes to several counters of a map in one mutation. It leaves Field
		// unset, and lists the counters' names in Add.
		_, listed := slices.BinarySearch(r.added, target.Name)
		return listed
	}
	if r.m.Field.Kind == ScalarKind {
		_, isCount := ParseCount(r.m.Value)
		return isCount && !r.m.Remove && target == Field{r.m.Field.Name, CounterKind}
	}
	return target == r.m.Field && !r.m.Remove
}

// replaceDots returns a copy of s in which the mutation's old IDs are replaced by d. If s is the content of a map
// field, target identifies that field. Otherwise target is zero.
func (r *mutationDotReplacer) replaceDots(s stateContent, target Field, d vclock.Dot) stateContent {
	changed := r.mutationAddsTo(target)
	s.counter.totals = replaceItemDot(r, s.counter.totals, changed, func(t actorIncrementSum) actorIncrementSum { return actorIncrementSum{d, t.n} })
	s.counter.requests = replaceItemDot(r, s.counter.requests, false, func(q incrementWithID) incrementWithID {
		return incrementWithID{d, q.id, q.delta}
	})
	s.register = replaceItemDot(r, s.register, false, func(a registerValue) registerValue { return registerValue{d, a.value} })

	s.set = slices.Clone(s.set)
	for i, e := range s.set {
		_, wasAdded := slices.BinarySearch(r.added, e.name)
		s.set[i].dots = replaceItemDot(r, e.dots, changed && wasAdded, func(elementDot) elementDot { return elementDot(d) })
	}

	// Dots below all of the mutation's dots are never replaced.
	fields := s.fields.fieldsThatMayHaveDot(func(dot vclock.Dot) bool { return len(r.old) > 0 && !dot.Less(r.old[0]) })
	for i, f := range fields {
		fields[i].store = r.replaceDots(f.store, f.Field, d)
	}
	s.fields = s.fields.with(fields)
	return s
}

// replaceItemDot finds the item that has one of the mutation's old IDs (dots), gives it the new ID by calling
// withNewDot, and returns the updated list.
//
// The item may be missing because a later write by the same actor has overwritten it. If fallBackToLaterItem is
// set, the item of that later write is replaced instead.
func replaceItemDot[T dottedItem[T]](r *mutationDotReplacer, items []T, fallBackToLaterItem bool, withNewDot func(T) T) []T {
	i := slices.IndexFunc(items, func(it T) bool {
		_, isOld := slices.BinarySearchFunc(r.old, it.itemDot(), vclock.Dot.Compare)
		return isOld
	})
	r.found = r.found || i >= 0
	if i < 0 && fallBackToLaterItem && len(r.old) > 0 {
		first := r.old[0]
		i = slices.IndexFunc(items, func(it T) bool { return it.itemDot().Actor == first.Actor && first.Less(it.itemDot()) })
	}
	if i < 0 {
		return items
	}
	return insertByDot(slices.Delete(slices.Clone(items), i, i+1), withNewDot(items[i]))
}
