package crdt

import (
	"encoding/binary"
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// An EncodedSet is a set that is searched and changed in its encoding. Unlike a State it needs no
// memory for each element's name and dots, and most of a change is one copy of the bytes.
type EncodedSet struct {
	b       []byte
	context vclock.History
	actors  []actor
	starts  []int // of each element in b, and then the end of the last one
}

// ParseSet checks b as Decode does, and fails with ErrKind if it is a counter or a map. The result refers
// to b, which must not change.
func ParseSet(b []byte) (EncodedSet, error) {
	r := reader{b: b}
	kind, context := r.head()
	if r.err == nil && kind != SetKind {
		return EncodedSet{}, fmt.Errorf("%w: a %v, not a %v", ErrKind, kind, SetKind)
	}
	starts := r.elements()
	r.checkActors(context)
	if err := r.end(); err != nil {
		return EncodedSet{}, err
	}
	return EncodedSet{b, context, r.actors, starts}, nil
}

// Context is what the set has seen.
func (s EncodedSet) Context() vclock.History { return s.context }

// See is like State.See.
func (s EncodedSet) See(h vclock.History) EncodedSet {
	s.context = s.context.Join(h)
	return s
}

// Contains reports whether an element is in the set.
func (s EncodedSet) Contains(element string) bool {
	_, found := s.find(element)
	return found
}

// Apply gives the encoding of what State.Apply would make of the set, and fails or panics as that would.
// The set must be one that ParseSet has given.
func (s EncodedSet) Apply(m Mutation, d vclock.Dot) ([]byte, error) {
	if err := checkApply(SetKind, s.context, &m, d); err != nil {
		return nil, err
	}
	if b, ok := s.splice(changesOf(d, m.Add, m.Drop), d); ok {
		return b, nil
	}
	state, err := Decode(s.b)
	if err == nil {
		state, err = state.See(s.context).Apply(m, d)
	}
	if err != nil {
		return nil, err
	}
	return state.Append(nil), nil
}

// splice copies the encoding with the changed elements in their places. It is not ok if the set gains or
// loses an actor, since the other elements name theirs by its place in the list.
func (s EncodedSet) splice(changes []element, d vclock.Dot) (_ []byte, ok bool) {
	w := writer{actors: make([]uint64, len(s.actors))}
	for i, a := range s.actors {
		w.actors[i] = a.id
	}
	own, known := slices.BinarySearch(w.actors, d.Actor)

	// replaced has, for each change, the bytes that make way for it. They are none for a new element.
	replaced := make([]struct{ from, to int }, len(changes))
	actors, elements := slices.Clone(s.actors), len(s.starts)-1
	w.size = len(s.b) - s.starts[0] + binary.MaxVarintLen32
	for i, e := range changes {
		at, found := s.find(e.name)
		replaced[i].from, replaced[i].to = s.starts[at], s.starts[at]
		if found {
			replaced[i].to = s.starts[at+1]
			s.uncount(at, actors)
			elements--
		}
		if len(e.dots) == 0 {
			continue
		}
		if !known {
			return nil, false
		}
		actors[own].dots++
		elements++
		w.size += countBytes + len(e.name) + 1 + minDotBytes
	}
	if slices.ContainsFunc(actors, func(a actor) bool { return a.dots == 0 }) {
		return nil, false
	}

	w.head(SetKind, s.context.Add(d))
	w.count(elements)
	copied := s.starts[0]
	for i, e := range changes {
		w.b = append(w.b, s.b[copied:replaced[i].from]...)
		copied = replaced[i].to
		if len(e.dots) > 0 {
			w.element(e)
		}
	}
	return append(w.b, s.b[copied:]...), true
}

// find gives the place of an element, and whether it is there.
func (s EncodedSet) find(name string) (int, bool) {
	starts := s.starts[:max(len(s.starts)-1, 0)] // The zero EncodedSet has no elements.
	return slices.BinarySearchFunc(starts, name, func(start int, name string) int {
		r := reader{b: s.b, off: start}
		switch other := r.bytes(); {
		case string(other) < name:
			return -1
		case string(other) > name:
			return 1
		}
		return 0
	})
}

// uncount takes the dots of the element at a place from the counts of their actors.
func (s EncodedSet) uncount(at int, actors []actor) {
	r := reader{b: s.b, off: s.starts[at]}
	r.bytes()
	for range r.uvarint() {
		actors[r.uvarint()].dots--
		r.take(8)
	}
}
