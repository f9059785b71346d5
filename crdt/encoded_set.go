package crdt

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"example.com/kvstore/vclock"
)

// An EncodedSet is a set that can be searched and updated without decoding it. Unlike a State it allocates nothing
// per element, and an update is little more than one copy of the bytes.
type EncodedSet struct {
	b       []byte
	context vclock.History
	actors  []actorDotStats
	// count is the number of elements.
	count int
	// starts is a sparse index for binary search. It holds the byte offset of the first element in each group of
	// elementsPerRun elements.
	starts []int
}

// ParseSet validates an encoded set without decoding its elements. It returns ErrKind if b holds a counter or a
// map. The result aliases b, which must not change.
func ParseSet(b []byte) (EncodedSet, error) {
	r := reader{b: b}
	kind, context := r.readHeader()
	if r.err == nil && kind != SetKind {
		return EncodedSet{}, fmt.Errorf("%w: a %v, not a %v", ErrKind, kind, SetKind)
	}
	count, starts := r.validateAndIndexElements()
	r.validateHeaderActors(context)
	if err := r.checkFullyDecoded(); err != nil {
		return EncodedSet{}, err
	}
	return EncodedSet{b, context, r.actors, count, starts}, nil
}

// Context returns the set's causal context.
func (s EncodedSet) Context() vclock.History { return s.context }

// See returns a copy of s whose causal context also includes the given history, like State.See.
func (s EncodedSet) See(historyToAdd vclock.History) EncodedSet {
	s.context = s.context.Join(historyToAdd)
	return s
}

// Len returns the number of elements in the set.
func (s EncodedSet) Len() int { return s.count }

// Contains reports whether an element is in the set.
func (s EncodedSet) Contains(element string) bool {
	from, to := s.find(element)
	return from < to
}

// AppendApplied applies m like State.Apply and appends the encoded result to dst. It fails or panics in the same
// cases as Apply. The set must come from ParseSet.
func (s EncodedSet) AppendApplied(dst []byte, m Mutation, d vclock.Dot) ([]byte, error) {
	if err := checkApplyPreconditions(SetKind, s.context, &m, d); err != nil {
		return nil, err
	}
	if b, ok := s.applyWithoutDecoding(dst, sortedSetChanges(d, m.Add, m.Drop), d); ok {
		return b, nil
	}
	return decodeMutateAndEncode(dst, s.b, s.context, m, d, nil)
}

// decodeMutateAndEncode is the slow path for updating an encoded state. It decodes the state, adds the given history to
// its causal context, applies m, and appends the encoded result to dst.
func decodeMutateAndEncode(
	dst, encoded []byte, context vclock.History, m Mutation, d vclock.Dot, actorEnded func(vclock.Dot) bool,
) ([]byte, error) {
	state, err := Decode(encoded)
	if err == nil {
		state, err = state.See(context).TakeOver(m, d, actorEnded)
	}
	if err != nil {
		return nil, err
	}
	return state.Append(dst), nil
}

// applyWithoutDecoding copies the encoding and splices in the changed elements. It returns false if the header's
// list of actors (writers) would change. Elements refer to that list by index, so all of them would need
// re-encoding.
func (s EncodedSet) applyWithoutDecoding(dst []byte, changes []element, d vclock.Dot) (_ []byte, ok bool) {
	w := writer{b: dst, actors: make([]uint64, len(s.actors))}
	for i, a := range s.actors {
		w.actors[i] = a.id
	}
	own, known := slices.BinarySearch(w.actors, d.Actor)

	// replaced holds the byte range that each change replaces. The range is empty for a new element.
	replaced := make([]struct{ from, to int }, len(changes))
	actors := slices.Clone(s.actors)
	elements := s.count
	// copied is the offset in s.b from which unchanged bytes have yet to be copied.
	copied := len(s.b)
	if s.count > 0 {
		copied = s.starts[0]
	}
	w.size = len(s.b) - copied + binary.MaxVarintLen32
	for i, e := range changes {
		from, to := s.find(e.name)
		replaced[i].from = from
		replaced[i].to = to
		if from < to {
			s.decrementActorRefCounts(from, actors)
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
	if slices.ContainsFunc(actors, func(a actorDotStats) bool { return a.dots == 0 }) {
		return nil, false
	}

	w.writeHeader(SetKind, s.context.Add(d))
	w.writeCount(elements)
	for i, e := range changes {
		w.b = append(w.b, s.b[copied:replaced[i].from]...)
		copied = replaced[i].to
		if len(e.dots) > 0 {
			w.writeElement(e)
		}
	}
	return append(w.b, s.b[copied:]...), true
}

// find returns the byte range of an element in s.b. If the element is absent, it returns an empty range at the
// insertion point.
func (s EncodedSet) find(name string) (from, to int) {
	if s.count == 0 {
		return len(s.b), len(s.b)
	}
	laterRuns := s.starts[1:]
	run := sort.Search(len(laterRuns), func(i int) bool {
		r := reader{b: s.b, off: laterRuns[i]}
		return string(r.bytes()) > name
	})
	for r := (reader{b: s.b, off: s.starts[run]}); r.off < len(s.b); {
		from = r.off
		other := r.bytes()
		if string(other) > name {
			return from, from
		}
		for range r.uvarint() {
			r.uvarint()
			r.take(8)
		}
		if string(other) == name {
			return from, r.off
		}
	}
	return len(s.b), len(s.b)
}

// decrementActorRefCounts accounts for removing the set element at offset. It decrements the reference count of each
// actor that had added the element.
func (s EncodedSet) decrementActorRefCounts(offset int, actors []actorDotStats) {
	r := reader{b: s.b, off: offset}
	r.bytes()
	for range r.uvarint() {
		actors[r.uvarint()].dots--
		r.take(8)
	}
}
