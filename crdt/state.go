package crdt

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// A Kind says what a state, or a field of a map, is.
type Kind uint8

// The kinds. Numbers are part of the encoding. A register is found in maps only,
// and a map is never in another.
const (
	CounterKind  Kind = 1
	SetKind      Kind = 2
	MapKind      Kind = 3
	RegisterKind Kind = 4
)

// String names the kind.
func (k Kind) String() string {
	switch k {
	case CounterKind:
		return "counter"
	case SetKind:
		return "set"
	case MapKind:
		return "map"
	case RegisterKind:
		return "register"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Errors of this package, for errors.Is.
var (
	// ErrMalformed says that bytes are not what this package wrote.
	ErrMalformed = errors.New("crdt: malformed encoding")
	// ErrKind says that a state is of another kind than the one it is to merge with,
	// or to be changed as.
	ErrKind = errors.New("crdt: another kind of value")
	// ErrOverflow says that a count is, or would be, beyond an int64.
	ErrOverflow = errors.New("crdt: the count does not fit into 64 bits")
	// ErrLimit says that an element, a name or a request id is too long.
	ErrLimit = errors.New("crdt: too long")
)

// A State is all that a replica knows of one value. The zero State is one that was
// never changed, of no kind yet; merging it changes nothing.
//
// States are values: no method changes one, and results may share memory with the
// states they came from.
//
// Invariant: the context contains every dot of the store.
type State struct {
	kind    Kind
	context vclock.History
	store   store
}

// A store holds what is there, in the part that its kind uses.
type store struct {
	counter  counter
	set      set
	register register
	fields   []field
}

// Kind is what the state is, 0 if it was never changed.
func (s State) Kind() Kind { return s.kind }

// Context is what the state has seen.
func (s State) Context() vclock.History { return s.context }

// Merge returns the state that knows what s and t know. It fails with ErrKind when
// they are of different kinds. It takes time in proportion to the size of both.
func (s State) Merge(t State) (State, error) { return s.merge(t, false) }

// MergeSibling is Merge for the values that one key of a store holds side by side. One of them may
// have taken in a ballot that has lost, which Merge must not be given: the two could seem to have
// replaced each other's count. The result may depend on the order in which several are merged.
func (s State) MergeSibling(t State) (State, error) { return s.merge(t, true) }

func (s State) merge(t State, siblings bool) (State, error) {
	switch {
	case s.kind == 0:
		return t, nil
	case t.kind == 0:
		return s, nil
	case s.kind != t.kind:
		return State{}, fmt.Errorf("%w: a %v and a %v", ErrKind, s.kind, t.kind)
	}
	return State{s.kind, s.context.Join(t.context), mergeStores(s.store, mergeContext{s.context, siblings}, t.store, mergeContext{t.context, siblings})}, nil
}

// See returns s with a context that has seen h as well: what other states have of that
// beyond s counts as removed.
func (s State) See(h vclock.History) State {
	s.context = s.context.Join(h)
	return s
}

// mergeContext is the context of one side of a merge.
type mergeContext struct {
	vclock.History
	// lostBallots says that the ballots in it need not be ancestors of the other side's.
	lostBallots bool
}

// mergeStores merges two stores of one kind.
func mergeStores(a store, seenA mergeContext, b store, seenB mergeContext) store {
	return store{
		counter:  mergeCounters(a.counter, seenA, b.counter, seenB),
		set:      mergeSets(a.set, seenA, b.set, seenB),
		register: mergeItems(a.register, seenA, b.register, seenB),
		fields:   mergeFields(a.fields, seenA, b.fields, seenB),
	}
}

// empty reports whether there is nothing in it.
func (s *store) empty() bool {
	return len(s.counter.totals) == 0 && len(s.counter.requests) == 0 && len(s.set) == 0 && len(s.register) == 0 && len(s.fields) == 0
}

// An dottedItem is what one mutation left. A dot names one mutation; where two items of
// a dot differ all the same, the greater content stays, so that even then all replicas
// agree.
type dottedItem[T any] interface {
	itemDot() vclock.Dot
	compare(T) int // by content, of items with the same dot
}

// mergeItems merges two lists in ascending order of dots.
func mergeItems[T dottedItem[T]](a []T, seenA mergeContext, b []T, seenB mergeContext) []T {
	j, lostA, lostB := mergeByDots(a, seenA, b, seenB)
	return insertAll(j, itemsOfLaterBallot(lostA, seenA, lostB, seenB))
}

// mergeByDots keeps the items that both sides have, or that one has not seen. It also gives the items of ballots
// that the other side has seen and lacks.
func mergeByDots[T dottedItem[T]](a []T, seenA mergeContext, b []T, seenB mergeContext) (j, lostA, lostB []T) {
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || (len(a) > 0 && a[0].itemDot().Less(b[0].itemDot())):
			if !seenB.Contains(a[0].itemDot()) {
				j = append(j, a[0])
			} else if a[0].itemDot().Strong() {
				lostA = append(lostA, a[0])
			}
			a = a[1:]
		case len(a) == 0 || b[0].itemDot().Less(a[0].itemDot()):
			if !seenA.Contains(b[0].itemDot()) {
				j = append(j, b[0])
			} else if b[0].itemDot().Strong() {
				lostB = append(lostB, b[0])
			}
			b = b[1:]
		default:
			if a[0].compare(b[0]) < 0 {
				j = append(j, b[0])
			} else {
				j = append(j, a[0])
			}
			a = a[1:]
			b = b[1:]
		}
	}
	return j, lostA, lostB
}

// itemsOfLaterBallot gives the items that stay although the other side has seen them.
//
// All ballots share one actor, but a ballot that loses is no ancestor of the later ones. A change at a low
// level may have taken it in all the same. Each side then seems to have replaced the other's item, and nothing
// would be left. Mutations in sequence never lead to that, and the later ballot has seen all that was chosen.
func itemsOfLaterBallot[T dottedItem[T]](a []T, seenA mergeContext, b []T, seenB mergeContext) []T {
	if !seenA.lostBallots || len(a) == 0 || len(b) == 0 {
		return nil
	}
	if cmp.Or(cmp.Compare(lastBallot(seenA), lastBallot(seenB)), a[len(a)-1].itemDot().Compare(b[len(b)-1].itemDot())) > 0 {
		return a
	}
	return b
}

// lastBallot is the stamp up to which a context has seen ballots.
func lastBallot(s mergeContext) uint64 {
	for _, d := range s.V {
		if d.Strong() {
			return d.Stamp
		}
	}
	return s.Floor.Stamp
}

// insertAll returns items with more at their places.
func insertAll[T dottedItem[T]](items, more []T) []T {
	if len(more) == 0 {
		return items
	}
	all := slices.Concat(items, more)
	slices.SortFunc(all, func(a, b T) int { return a.itemDot().Compare(b.itemDot()) })
	return all
}

// insert returns items with i at its place.
func insert[T dottedItem[T]](items []T, i T) []T {
	n := insertionIndex(items, i.itemDot())
	out := make([]T, 0, len(items)+1)
	return append(append(append(out, items[:n]...), i), items[n:]...)
}

// insertionIndex gives the place for an item with the dot d, which is mostly the last.
func insertionIndex[T dottedItem[T]](items []T, d vclock.Dot) int {
	n := len(items)
	for n > 0 && d.Less(items[n-1].itemDot()) {
		n--
	}
	return n
}
