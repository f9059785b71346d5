package crdt

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sort"
	"sync/atomic"

	"example.com/kvstore/vclock"
)

// encodedFields is an index of the validated fields of an encoded map. It is immutable, except for its cache. A nil
// pointer has no fields.
type encodedFields struct {
	b      []byte
	actors []actorDotStats
	// starts holds the offset of each field in b, followed by the end of the last field.
	starts []uint32
	// cache holds each field that has been looked up. It is nil if the map aliases its caller's bytes, since such a
	// map is usually read only once. The entries lie beyond its length of 0, where reflect.DeepEqual does not see them.
	cache []atomic.Pointer[stateContent]
}

func (e *encodedFields) len() int {
	if e == nil {
		return 0
	}
	return len(e.starts) - 1
}

// span returns the encoding of the fields in the index range [from, to).
func (e *encodedFields) span(from, to int) []byte { return e.b[e.starts[from]:e.starts[to]] }

// split returns the parts of field i. They alias the encoding.
func (e *encodedFields) split(i int) (name []byte, kind Kind, content []byte) {
	b := e.span(i, i+1)
	size, start := binary.Uvarint(b)
	end := start + int(size)
	return b[start:end], Kind(b[end]), b[end+1:]
}

func (e *encodedFields) key(i int) Field {
	name, kind, _ := e.split(i)
	return Field{string(name), kind}
}

// find returns the index of a field, or its insertion point, and reports whether it is present.
func (e *encodedFields) find(f Field) (int, bool) {
	return sort.Find(e.len(), func(i int) int {
		switch name, kind, _ := e.split(i); {
		case f.Name < string(name):
			return -1
		case f.Name != string(name):
			return 1
		default:
			return cmp.Compare(f.Kind, kind)
		}
	})
}

// findFrom is like find for a field that sorts after all fields below the index from. It checks that index first.
func (e *encodedFields) findFrom(f Field, from int) (int, bool) {
	if from == e.len() {
		return from, false
	}
	if name, kind, _ := e.split(from); f.Name == string(name) && f.Kind == kind {
		return from, true
	}
	return e.find(f)
}

func (e *encodedFields) has(f Field) bool {
	_, found := e.find(f)
	return found
}

// decode returns the content of field i. A register's values alias the encoding only if that is the caller's.
func (e *encodedFields) decode(i int) stateContent {
	_, kind, content := e.split(i)
	r := reader{b: content, actors: e.actors, sharesActors: true}
	if kind == RegisterKind && e.cache != nil {
		// Without a copy, a value would keep the whole map in memory.
		r.b = bytes.Clone(content)
	}
	return r.readContent(kind)
}

// decodeCached is like decode, but uses the cache if there is one.
func (e *encodedFields) decodeCached(i int) stateContent {
	if e.cache == nil {
		return e.decode(i)
	}
	entry := &e.cache[:e.len()][i]
	if entry.Load() == nil {
		entry.Store(new(e.decode(i)))
	}
	return *entry.Load()
}

// A dotPosition locates a dot in an encoded map.
type dotPosition struct {
	// actor is the index of the dot's actor in the header's list.
	actor int
	// start and stampStart are the offsets of the dot and of its timestamp.
	start, stampStart int
}

// visitDots calls visit for each dot of the fields in the index range [from, to), in the order of the encoding.
func (e *encodedFields) visitDots(from, to int, visit func(dotPosition)) {
	r := reader{b: e.b, off: int(e.starts[from])}
	visitNext := func() {
		start := r.off
		actor := int(r.uvarint())
		visit(dotPosition{actor, start, r.off})
		r.off += 8
	}
	for range to - from {
		r.bytes() // name
		switch Kind(r.byte()) {
		case CounterKind:
			for range r.uvarint() {
				visitNext()
				r.uvarint() // total
			}
			for range r.uvarint() {
				visitNext()
				r.uvarint() // delta
				r.bytes()   // request ID
			}
		case SetKind:
			for range r.uvarint() {
				r.bytes() // element
				for range r.uvarint() {
					visitNext()
				}
			}
		case RegisterKind:
			for range r.uvarint() {
				visitNext()
				r.bytes() // value
			}
		}
	}
}

// hasDot reports whether a dot of field i satisfies matches.
func (e *encodedFields) hasDot(i int, matches func(vclock.Dot) bool) (found bool) {
	e.visitDots(i, i+1, func(p dotPosition) {
		stamp := binary.BigEndian.Uint64(e.b[p.stampStart:])
		found = found || matches(vclock.Dot{Stamp: stamp, Actor: e.actors[p.actor].id})
	})
	return found
}

// appendActors appends the actors that have a dot outside the given sorted fields, in ascending order.
func (e *encodedFields) appendActors(dst []uint64, except []field) []uint64 {
	if e == nil {
		return dst
	}
	dropped := make([]int, len(e.actors))
	next := 0
	for i := range except {
		if at, found := e.findFrom(except[i].Field, next); found {
			next = at + 1
			e.visitDots(at, at+1, func(p dotPosition) { dropped[p.actor]++ })
		}
	}
	dst = slices.Grow(dst, len(e.actors)+1)
	for i, a := range e.actors {
		if a.dots > dropped[i] {
			dst = append(dst, a.id)
		}
	}
	return dst
}

// actorIndexesIn returns the index of each of e's actors in another sorted list, or nil if no index differs. An actor
// that the list lacks gets an index beyond its end.
func (e *encodedFields) actorIndexesIn(list []uint64) []int {
	same := func(a actorDotStats, id uint64) bool { return a.id == id }
	if e == nil || slices.EqualFunc(e.actors, list[:min(len(list), len(e.actors))], same) {
		return nil
	}
	indexes := make([]int, len(e.actors))
	for i, a := range e.actors {
		at, found := slices.BinarySearch(list, a.id)
		if !found {
			at = len(list)
		}
		indexes[i] = at
	}
	return indexes
}

// appendSpan appends the fields in the index range [from, to). Dots refer to their actors by index, so it renumbers
// them with actorIndexes, the result of actorIndexesIn.
func (e *encodedFields) appendSpan(dst []byte, from, to int, actorIndexes []int) []byte {
	if from == to {
		return dst
	}
	copied := int(e.starts[from])
	if actorIndexes != nil {
		e.visitDots(from, to, func(p dotPosition) {
			dst = append(dst, e.b[copied:p.start]...)
			dst = binary.AppendUvarint(dst, uint64(actorIndexes[p.actor]))
			copied = p.stampStart
		})
	}
	return append(dst, e.b[copied:e.starts[to]]...)
}

// differingFields returns the fields that only one of a and b has, or whose contents differ.
func differingFields(a, b *encodedFields) (fields []Field) {
	actorIndexes := b.actorIndexesIn(a.appendActors(nil, nil))
	var renumbered []byte
	for i, j := 0, 0; i < a.len() || j < b.len(); {
		order := compareNextItemsToMerge(a.len()-i, b.len()-j, func() int {
			nameA, kindA, _ := a.split(i)
			nameB, kindB, _ := b.split(j)
			return cmp.Or(bytes.Compare(nameA, nameB), cmp.Compare(kindA, kindB))
		})
		switch {
		case order < 0:
			fields = append(fields, a.key(i))
			i++
		case order > 0:
			fields = append(fields, b.key(j))
			j++
		default:
			renumbered = b.appendSpan(renumbered[:0], j, j+1, actorIndexes)
			if !bytes.Equal(a.span(i, i+1), renumbered) {
				fields = append(fields, a.key(i))
			}
			i++
			j++
		}
	}
	return fields
}
