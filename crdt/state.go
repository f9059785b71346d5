package crdt

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// A Kind is the data type of a state or of a map field.
type Kind uint8

// The numeric values of the kinds are part of the encoding. Registers occur only in maps, and maps cannot be
// nested.
const (
	CounterKind  Kind = 1
	SetKind      Kind = 2
	MapKind      Kind = 3
	RegisterKind Kind = 4
)

// ScalarKind occurs only in the Field of a Mutation, and is never stored. It addresses the counter and the register
// of one name as a single value, like a field of a Redis hash. Mutation.Value is stored in the counter if it is an
// integer (see [ParseCount]), and otherwise in the register. The other of the two is removed. Mutation.Remove removes
// both.
//
// Such mutations must be applied one after another, because concurrent assignments to a counter add up.
const ScalarKind Kind = 5

// String returns the name of the kind.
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
	case ScalarKind:
		return "scalar"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Errors of this package, for errors.Is.
var (
	// ErrMalformed means that the input is not a valid encoding.
	ErrMalformed = errors.New("crdt: malformed encoding")
	// ErrKind means that a state's kind does not match the mutation, or the state that it is merged with.
	ErrKind = errors.New("crdt: wrong kind of value")
	// ErrOverflow means that a count is, or would be, outside the int64 range.
	ErrOverflow = errors.New("crdt: the count does not fit into 64 bits")
	// ErrLimit means that an element, a name or a request ID is too long.
	ErrLimit = errors.New("crdt: too long")
)

// A State is one replica's copy of a value. The zero State has never been changed and has no kind yet. Merging with
// it changes nothing.
//
// States are immutable. A result may share memory with the states that it was computed from.
//
// Invariant: the causal context includes the dot of every item that the state holds.
type State struct {
	kind    Kind
	context vclock.History
	store   stateContent
}

// A stateContent holds the content of a CRDT: a counter, a set, a register or the fields of a map. Only one of the four is
// in use.
type stateContent struct {
	counter  counter
	set      set
	register register
	fields   fieldMap
}

// Kind returns the state's kind, or 0 if the state has never been changed.
func (s State) Kind() Kind { return s.kind }

// Context returns the causal context, which covers all mutations that the state has seen.
func (s State) Context() vclock.History { return s.context }

// Merge returns the state that reflects all mutations of s and t. It returns ErrKind if their kinds differ. It
// takes time proportional to their combined size.
func (s State) Merge(t State) (State, error) { return s.merge(t, false) }

// MergeSibling is like Merge, but for concurrent versions (siblings) of a key that may have been written through
// Paxos.
//
// A sibling that builds on a failed Paxos proposal holds data that later Paxos writes never saw. Version vectors
// cannot express that, because all Paxos writes share one entry. Each sibling can then appear to have overwritten
// the other, and Merge would drop the data of both. MergeSibling keeps the data with the later ballot.
//
// With more than two siblings, the result may depend on the merge order.
func (s State) MergeSibling(t State) (State, error) { return s.merge(t, true) }

func (s State) merge(t State, areSiblings bool) (State, error) {
	switch {
	case s.kind == 0:
		return t, nil
	case t.kind == 0:
		return s, nil
	case s.kind != t.kind:
		return State{}, fmt.Errorf("%w: a %v and a %v", ErrKind, s.kind, t.kind)
	}
	context := s.context.Join(t.context)
	merged := mergeContents(s.store, causalContext{s.context, areSiblings}, t.store, causalContext{t.context, areSiblings})
	return State{s.kind, context, merged}, nil
}

// See returns a copy of s whose causal context also includes the given history. If s lacks an item that was written
// within that history, later merges treat the item as removed.
func (s State) See(historyToAdd vclock.History) State {
	s.context = s.context.Join(historyToAdd)
	return s
}

// A causalContext is the causal context of one side of a merge.
type causalContext struct {
	vclock.History
	// mayHaveLosingBallots is set if the state may include failed Paxos proposals. A later Paxos write that lacks
	// such a proposal's data may simply have missed it, rather than removed it.
	mayHaveLosingBallots bool
}

// mergeContents merges the contents of two CRDTs of the same kind.
func mergeContents(a stateContent, seenA causalContext, b stateContent, seenB causalContext) stateContent {
	return stateContent{
		counter:  mergeCounters(a.counter, seenA, b.counter, seenB),
		set:      mergeSets(a.set, seenA, b.set, seenB),
		register: mergeItems(a.register, seenA, b.register, seenB),
		fields:   mergeFields(a.fields, seenA, b.fields, seenB),
	}
}

// isEmpty reports whether the store has no content.
func (s *stateContent) isEmpty() bool {
	return len(s.counter.totals) == 0 && len(s.counter.requests) == 0 && len(s.set) == 0 && len(s.register) == 0 && s.fields.count == 0
}

// A dottedItem is a piece of state tagged with the dot of the mutation that created it. If two items with the same
// dot ever differ, the greater content wins, so that replicas still converge.
type dottedItem[T any] interface {
	itemDot() vclock.Dot
	// compare orders two items with the same dot by their content.
	compare(T) int
}

// mergeItems merges two item lists that are sorted by dot, dropping the items that either side has removed.
func mergeItems[T dottedItem[T]](a []T, seenA causalContext, b []T, seenB causalContext) []T {
	merged, droppedA, droppedB := mergeByDots(a, seenA, b, seenB)
	return insertAllByDot(merged, itemsWronglyDroppedByMerge(droppedA, seenA, droppedB, seenB))
}

// mergeByDots merges two item lists. It drops an item if the other side has seen it and no longer has it.
//
// droppedA and droppedB hold the dropped items that were written through Paxos. The caller may have to restore
// some; see itemsWronglyDroppedByMerge.
func mergeByDots[T dottedItem[T]](a []T, seenA causalContext, b []T, seenB causalContext) (merged, droppedA, droppedB []T) {
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || (len(a) > 0 && a[0].itemDot().Less(b[0].itemDot())):
			if !seenB.Contains(a[0].itemDot()) {
				merged = append(merged, a[0])
			} else if a[0].itemDot().Strong() {
				droppedA = append(droppedA, a[0])
			}
			a = a[1:]
		case len(a) == 0 || b[0].itemDot().Less(a[0].itemDot()):
			if !seenA.Contains(b[0].itemDot()) {
				merged = append(merged, b[0])
			} else if b[0].itemDot().Strong() {
				droppedB = append(droppedB, b[0])
			}
			b = b[1:]
		default:
			if a[0].compare(b[0]) < 0 {
				merged = append(merged, b[0])
			} else {
				merged = append(merged, a[0])
			}
			a = a[1:]
			b = b[1:]
		}
	}
	return merged, droppedA, droppedB
}

// itemsWronglyDroppedByMerge returns the items that a merge of siblings must restore, or nil if there are none. a and b are
// the items from Paxos writes that the merge has dropped from each sibling.
//
// If both siblings lost items, each appears to have overwritten the other. The sibling with the later ballot then
// gets its items back, because it has seen every chosen write.
//
// This happens when a non-Paxos write builds on a failed proposal. Later Paxos writes lack that proposal's items,
// yet appear to have seen them, because all Paxos writes share one version vector entry.
func itemsWronglyDroppedByMerge[T dottedItem[T]](a []T, seenA causalContext, b []T, seenB causalContext) []T {
	if !seenA.mayHaveLosingBallots || len(a) == 0 || len(b) == 0 {
		return nil
	}
	if cmp.Or(cmp.Compare(lastPaxosBallot(seenA), lastPaxosBallot(seenB)), a[len(a)-1].itemDot().Compare(b[len(b)-1].itemDot())) > 0 {
		return a
	}
	return b
}

// lastPaxosBallot returns the timestamp of the newest Paxos write that s has seen. If the version vector has no
// entry for Paxos writes, it returns the timestamp of s.Floor, which is an upper bound.
func lastPaxosBallot(s causalContext) uint64 {
	for _, d := range s.V {
		if d.Strong() {
			return d.Stamp
		}
	}
	return s.Floor.Stamp
}

// insertAllByDot returns the items of both lists, sorted by dot.
func insertAllByDot[T dottedItem[T]](items, more []T) []T {
	if len(more) == 0 {
		return items
	}
	all := slices.Concat(items, more)
	slices.SortFunc(all, func(a, b T) int { return a.itemDot().Compare(b.itemDot()) })
	return all
}

// insertByDot returns a copy of items with i inserted in dot order.
func insertByDot[T dottedItem[T]](items []T, i T) []T {
	n := insertionIndex(items, i.itemDot())
	out := make([]T, 0, len(items)+1)
	return append(append(append(out, items[:n]...), i), items[n:]...)
}

// insertionIndex returns the index at which an item with dot d belongs. It searches backwards, because new items
// usually go last.
func insertionIndex[T dottedItem[T]](items []T, d vclock.Dot) int {
	n := len(items)
	for n > 0 && d.Less(items[n-1].itemDot()) {
		n--
	}
	return n
}
