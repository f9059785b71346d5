package crdt

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/vclock"
)

// These constants define the encodings. Integers are big-endian, except varints, which have minimal length. Lists
// are in strictly ascending order. Each value therefore has exactly one encoding.
//
// In the layouts below, "|" separates fields, and a number after a field is its size in bytes. "each" repeats a
// field as often as the preceding count says. "store" is a counter, set, register or map, depending on the kind.
// The lines under "mutation" give the arguments for each value of the action byte.
//
//	state     0xf5 "crdt" | format 1 = 0x01 | kind 1 | uvarint length | context | actors | store
//	context   as vclock writes a history
//	actors    uvarint count | actor 8 each: those of the store's dots
//	dot       uvarint index in actors | stamp 8
//	text      uvarint length | bytes
//	counter   uvarint count | (dot | varint n) each | uvarint count | (dot | varint delta | text id) each
//	set       uvarint count | (text name | uvarint count | dot each) each
//	register  uvarint count | (dot | text value) each
//	map       uvarint count | (text name | kind 1 | store) each
//
//	mutation  format 1 = 0x01 | kind 1 | field's kind 1, 0 without a field | text name | action 1 | arguments
//	          action 1, count: varint delta | text id
//	          action 2, change: uvarint count | text each | uvarint count | text each, to add and to drop, in the caller's order
//	          action 3, assign: the value (the rest)
//	          action 4, remove the field
//	expiring  0x02, or 0x03 with IfNone | varint TTL in nanoseconds | mutation
//
// The first byte of a state never occurs in UTF-8 text.
const (
	magic  = "\xf5crdt"
	format = 1
	// A mutation with a TTL starts with its own format byte, so that an older version rejects the mutation instead
	// of dropping the TTL.
	formatTTL       = 2
	formatTTLIfNone = 3

	actionCount  = 1
	actionChange = 2
	actionAssign = 3
	actionRemove = 4

	// countBytes is the estimated size of an encoded count or length.
	countBytes      = 2
	minDotBytes     = 1 + 8
	minRequestBytes = minDotBytes + 1 + 1 + 1
	// minFieldBytes is the size of the smallest map field, which is a register.
	minFieldBytes = 1 + 1 + 1 + minDotBytes + 1
)

// Encoded reports whether b starts with the magic prefix of an encoded State. It does not check the format version.
func Encoded(b []byte) (looksLikeEncodedState bool) {
	return len(b) > len(magic) && string(b[:len(magic)]) == magic
}

// Append appends the encoding of s to dst. The zero State has no encoding. The size is about 30 bytes, plus:
//   - 16 per actor in the context, and 8 per actor in the store
//   - 10 to 19 per actor that has added to a counter
//   - 11 plus the ID per remembered request
//   - 11 plus the element per set element
//   - 10 plus the value per register value
//   - 3 plus the name per map field
func (s State) Append(dst []byte) []byte {
	w := writer{b: dst}
	w.collectActorsAndSize(&s.store)
	slices.Sort(w.actors)
	w.actors = slices.Compact(w.actors)
	w.writeHeader(s.kind, s.context)
	w.writeContent(s.kind, &s.store)
	return w.b
}

// A writer encodes a state or mutation by appending to b.
type writer struct {
	b      []byte
	actors []uint64
	// size estimates the encoded size of the state's content, so that the buffer rarely has to grow.
	size int
}

// collectActorsAndSize records the actors of all dots in s and estimates the encoded size of s.
func (w *writer) collectActorsAndSize(s *stateContent) {
	w.size += 2 * countBytes
	for _, t := range s.counter.totals {
		w.collectActor(t.dot)
		w.size += binary.MaxVarintLen64
	}
	for _, r := range s.counter.requests {
		w.collectActor(r.dot)
		w.size += countBytes + 1 + len(r.id)
	}
	for _, e := range s.set {
		for _, d := range e.dots {
			w.collectActor(vclock.Dot(d))
		}
		w.size += countBytes + len(e.name) + 1
	}
	for _, v := range s.register {
		w.collectActor(v.dot)
		w.size += countBytes + len(v.value)
	}
	if e := s.fields.encoded; e != nil {
		w.actors = e.appendActors(w.actors, s.fields.changed)
		w.size += len(e.span(0, e.len()))
	}
	for i := range s.fields.changed {
		f := &s.fields.changed[i]
		w.size += countBytes + len(f.Name) + 1
		w.collectActorsAndSize(&f.store)
	}
}

// collectActor adds d's actor to the list of actors for the header, skipping consecutive duplicates. All Paxos
// writes share one actor, so the list usually has a single entry and is cheap to sort.
func (w *writer) collectActor(d vclock.Dot) {
	w.size += minDotBytes
	if n := len(w.actors); n == 0 || w.actors[n-1] != d.Actor {
		w.actors = append(w.actors, d.Actor)
	}
}

// writeHeader writes a state's magic prefix, kind, causal context and actor list. It also grows the buffer to the
// estimated size of the whole state.
func (w *writer) writeHeader(k Kind, h vclock.History) {
	const headBytes = len(magic) + 2 + 2*countBytes
	var buf [128]byte
	context := vclock.AppendHistory(buf[:0], h)
	b := slices.Grow(w.b, headBytes+len(context)+8*len(w.actors)+w.size)
	b = append(append(b, magic...), format, byte(k))
	b = append(binary.AppendUvarint(b, uint64(len(context))), context...)
	b = binary.AppendUvarint(b, uint64(len(w.actors)))
	for _, a := range w.actors {
		b = binary.BigEndian.AppendUint64(b, a)
	}
	w.b = b
}

func (w *writer) writeCount(n int) { w.b = binary.AppendUvarint(w.b, uint64(n)) }

func (w *writer) writeDot(d vclock.Dot) {
	i := 0
	if len(w.actors) > 1 {
		i, _ = slices.BinarySearch(w.actors, d.Actor)
	}
	w.b = binary.BigEndian.AppendUint64(binary.AppendUvarint(w.b, uint64(i)), d.Stamp)
}

func (w *writer) writeIncrementWithID(r incrementWithID) {
	w.writeDot(r.dot)
	w.b = binary.AppendVarint(w.b, r.delta)
	w.writeString(r.id)
}

func (w *writer) writeElement(e element) {
	w.writeString(e.name)
	w.writeCount(len(e.dots))
	for _, d := range e.dots {
		w.writeDot(vclock.Dot(d))
	}
}

func (w *writer) writeString(s string) { w.b = appendString(w.b, s) }

func appendString(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

func (w *writer) writeContent(k Kind, s *stateContent) {
	switch k {
	case CounterKind:
		w.writeCount(len(s.counter.totals))
		for _, t := range s.counter.totals {
			w.writeDot(t.dot)
			w.b = binary.AppendVarint(w.b, t.n)
		}
		w.writeCount(len(s.counter.requests))
		for _, r := range s.counter.requests {
			w.writeIncrementWithID(r)
		}
	case SetKind:
		w.writeCount(len(s.set))
		for _, e := range s.set {
			w.writeElement(e)
		}
	case RegisterKind:
		w.writeCount(len(s.register))
		for _, v := range s.register {
			w.writeDot(v.dot)
			w.writeCount(len(v.value))
			w.b = append(w.b, v.value...)
		}
	case MapKind:
		w.writeFields(s.fields)
	}
}

// writeFields encodes the changed fields of a map, and copies the others.
func (w *writer) writeFields(m fieldMap) {
	w.writeCount(m.count)
	actorIndexes := m.encoded.actorIndexesIn(w.actors)
	m.walk(func(from, to int) {
		w.b = m.encoded.appendSpan(w.b, from, to, actorIndexes)
	}, func(f *field) {
		w.writeString(f.Name)
		w.b = append(w.b, byte(f.Kind))
		w.writeContent(f.Kind, &f.store)
	})
}

// Decode decodes the output of Append and rejects any other input. The result does not alias b, and uses at most
// about 15 times as much memory as b. The fields of a map are validated at once, but decoded only on their first use.
func Decode(b []byte) (State, error) {
	s, err := DecodeNoCopy(b)
	if e := s.store.fields.encoded; e != nil {
		e.b = bytes.Clone(e.b)
		e.cache = make([]atomic.Pointer[stateContent], 0, e.len())
	}
	return s, err
}

// DecodeNoCopy is like [Decode], but saves copying a map. The result, and the states and register values derived from
// it, may alias b, which must not change while they are in use. [State.Field] decodes its field on every call.
func DecodeNoCopy(b []byte) (State, error) {
	r := reader{b: b}
	var s State
	s.kind, s.context = r.readHeader()
	s.store = r.readContent(s.kind)
	r.validateHeaderActors(s.context)
	if err := r.checkFullyDecoded(); err != nil {
		return State{}, err
	}
	return s, nil
}

// MergeEncoded merges two encoded states and returns the encoded result. It is for replicas that handle values as
// bytes.
func MergeEncoded(a, b []byte) ([]byte, error) {
	x, err := DecodeNoCopy(a)
	if err != nil {
		return nil, err
	}
	y, err := DecodeNoCopy(b)
	if err != nil {
		return nil, err
	}
	m, err := x.Merge(y)
	if err != nil {
		return nil, err
	}
	return m.Append(make([]byte, 0, len(a)+len(b))), nil
}

// Append appends the encoding of m to dst. The mutation must pass Check.
func (m *Mutation) Append(dst []byte) []byte {
	switch {
	case m.IfNone:
		dst = binary.AppendVarint(append(dst, formatTTLIfNone), int64(m.TTL))
	case m.TTL != 0:
		dst = binary.AppendVarint(append(dst, formatTTL), int64(m.TTL))
	}
	// A writer would move dst to the heap.
	dst = append(dst, format, byte(m.Kind), byte(m.Field.Kind))
	dst = appendString(dst, m.Field.Name)
	switch {
	case m.Remove:
		dst = append(dst, actionRemove)
	case m.targetKind() == CounterKind:
		dst = binary.AppendVarint(append(dst, actionCount), m.Delta)
		dst = appendString(dst, m.Request)
	case m.targetKind() == SetKind:
		dst = append(dst, actionChange)
		for _, names := range [...][]string{m.Add, m.Drop} {
			dst = binary.AppendUvarint(dst, uint64(len(names)))
			for _, name := range names {
				dst = appendString(dst, name)
			}
		}
	default:
		dst = append(append(dst, actionAssign), m.Value...)
	}
	return dst
}

// DecodeMutation decodes the output of Mutation.Append. It rejects any other input, and mutations that fail Check.
// The result does not alias b.
func DecodeMutation(b []byte) (Mutation, error) {
	r := reader{b: b}
	var m Mutation
	f := r.byte()
	if f == formatTTL || f == formatTTLIfNone {
		m.TTL = time.Duration(r.varint())
		m.IfNone = f == formatTTLIfNone
		if m.TTL == 0 {
			r.fail("a TTL of zero")
		}
		f = r.byte()
	}
	if f != format {
		r.fail("unknown format")
	}
	m.Kind = Kind(r.byte())
	m.Field.Kind = Kind(r.byte())
	m.Field.Name = r.readString()
	if m.Kind != MapKind && m.Field.Kind != 0 {
		r.fail("a field in a value that is not a map")
	}
	switch action := r.byte(); {
	case action == actionRemove && m.Kind == MapKind:
		m.Remove = true
	case action == actionCount && m.targetKind() == CounterKind:
		m.Delta = r.varint()
		m.Request = r.readString()
	case action == actionChange && m.targetKind() == SetKind:
		for _, names := range [...]*[]string{&m.Add, &m.Drop} {
			for range r.readCount(1) {
				*names = append(*names, r.readString())
			}
		}
	case action == actionAssign && (m.targetKind() == RegisterKind || m.targetKind() == ScalarKind):
		m.Value = bytes.Clone(r.take(len(r.b) - r.off))
	default:
		r.fail("unknown action")
	}
	if err := r.checkFullyDecoded(); err != nil {
		return Mutation{}, err
	}
	if err := m.Check(); err != nil {
		return Mutation{}, err
	}
	return m, nil
}
