package crdt

import (
	"cmp"
	"slices"
	"strings"

	"example.com/kvstore/vclock"
)

// MaxNameBytes is the maximum length of a set element and of a map field's name.
const MaxNameBytes = 4 << 10

// A set is an observed-remove set, stored as a sorted list of elements. Each element carries the ID (dot) of its
// latest addition, or several dots if it was added concurrently.
type set []element

type element struct {
	name string
	dots []elementDot
}

// An elementDot is the unique ID (dot) of one addition of a set element.
type elementDot vclock.Dot

func (m elementDot) itemDot() vclock.Dot    { return vclock.Dot(m) }
func (m elementDot) compare(elementDot) int { return 0 }

// find returns the index of an element, or its insertion point, and reports whether it is present.
func (s set) find(name string) (int, bool) {
	return slices.BinarySearchFunc(s, name, func(e element, name string) int { return strings.Compare(e.name, name) })
}

// addAndRemove returns a copy of s with the given additions and removals applied. Each added element is tagged with
// d, the ID of this write.
func (s set) addAndRemove(d vclock.Dot, add, remove []string) set {
	changes := sortedSetChanges(d, add, remove)
	out := make(set, 0, len(s)+len(add))
	for _, e := range changes {
		i, found := s.find(e.name)
		out = append(out, s[:i]...)
		if found {
			i++
		}
		s = s[i:]
		if len(e.dots) > 0 {
			out = append(out, e)
		}
	}
	return append(out, s...)
}

// sortedSetChanges returns the added and removed elements in one sorted list without duplicates. Added elements
// carry the dot d, and removed elements carry no dot. An element in both lists counts as added.
func sortedSetChanges(d vclock.Dot, add, remove []string) []element {
	changes := make([]element, 0, len(add)+len(remove))
	dots := []elementDot{elementDot(d)}
	for _, name := range add {
		changes = append(changes, element{name, dots})
	}
	for _, name := range remove {
		changes = append(changes, element{name: name})
	}
	slices.SortFunc(changes, func(x, y element) int {
		// An addition sorts before a removal of the same element, so CompactFunc keeps the addition.
		return cmp.Or(strings.Compare(x.name, y.name), len(y.dots)-len(x.dots))
	})
	return slices.CompactFunc(changes, func(x, y element) bool { return x.name == y.name })
}

func mergeSets(a set, seenA causalContext, b set, seenB causalContext) set {
	var j set
	for len(a) > 0 || len(b) > 0 {
		var e element
		var x, y []elementDot
		switch order := compareNextItemsToMerge(len(a), len(b), func() int { return strings.Compare(a[0].name, b[0].name) }); {
		case order < 0:
			e.name = a[0].name
			x = a[0].dots
			a = a[1:]
		case order > 0:
			e.name = b[0].name
			y = b[0].dots
			b = b[1:]
		default:
			e.name = a[0].name
			x = a[0].dots
			y = b[0].dots
			a = a[1:]
			b = b[1:]
		}
		e.dots = mergeItems(x, seenA, y, seenB)
		if len(e.dots) > 0 {
			j = append(j, e)
		}
	}
	return j
}

// compareNextItemsToMerge orders the first items of two lists during a merge, given the lists' lengths. An empty list
// sorts last. It calls compare only if neither list is empty.
func compareNextItemsToMerge(lenA, lenB int, compare func() int) int {
	switch {
	case lenB == 0:
		return -1
	case lenA == 0:
		return 1
	}
	return compare()
}

// Elements returns the elements of a set in ascending order.
func (s State) Elements() []string {
	out := make([]string, len(s.store.set))
	for i, e := range s.store.set {
		// Clone the name, or it would keep the whole decoded value in memory.
		out[i] = strings.Clone(e.name)
	}
	return out
}

// Contains reports whether an element is in a set.
func (s State) Contains(element string) bool {
	_, ok := s.store.set.find(element)
	return ok
}

// Len returns the number of elements in a set, or of fields in a map.
func (s State) Len() int { return len(s.store.set) + s.store.fields.count }
