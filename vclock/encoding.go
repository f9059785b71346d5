package vclock

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
)

// In the following encodings, fixed-size integers are big-endian and uvarints have minimal length, so each value
// has exactly one encoding.
//
//	dot      stamp 8 | actor 8
//	history  format 1 = 0x01 | uvarint len(V) | floor dot | V dots, by actor
//	sibling  dot | flags 1 | [deadline 8] | uvarint len(value) | value
//	set      history | uvarint len(siblings) | siblings, newest first
//
// Flag bit 0 marks a tombstone. Bit 1 means that a deadline follows.
const (
	format = 1

	flagTombstone = 1
	flagDeadline  = 2

	dotBytes        = 16
	deadlineBytes   = 8
	minSiblingBytes = dotBytes + 1 + 1
)

// These limits on an encoded sibling set are far above what a write may create. They keep a decoder's allocations
// below 5 MiB and below 4 times the size of its input.
const (
	MaxActors   = 1 << 16 // entries in a version vector
	MaxSiblings = 1 << 16
)

var (
	// ErrMalformed is returned for input that is corrupt or was not produced by an Append function.
	ErrMalformed = errors.New("vclock: malformed encoding")

	// ErrLimit is returned when an encoding exceeds, or would exceed, MaxActors or MaxSiblings. To reduce the
	// siblings, read them and write one value that supersedes them all.
	ErrLimit = errors.New("vclock: more actors or siblings than an encoding may hold")
)

// AppendHistory appends the encoding of h to dst.
func AppendHistory(dst []byte, h History) []byte {
	dst = append(slices.Grow(dst, encodedHistorySize(h)), format)
	dst = binary.AppendUvarint(dst, uint64(len(h.V)))
	dst = appendDot(dst, h.Floor)
	for _, d := range h.V {
		dst = appendDot(dst, d)
	}
	return dst
}

func encodedHistorySize(h History) int { return 1 + uvarintBytes(len(h.V)) + dotBytes*(1+len(h.V)) }

func maxEncodedSetSize(s Set) int {
	size := encodedHistorySize(s.History) + uvarintBytes(len(s.Siblings))
	for i := range s.Siblings {
		n := len(s.Siblings[i].Value)
		size += dotBytes + 1 + deadlineBytes + uvarintBytes(n) + n
	}
	return size
}

func uvarintBytes(n int) int { return (bits.Len(uint(n)|1) + 6) / 7 }

// AppendSet appends the encoding of s to dst. Equal sets have equal bytes.
func AppendSet(dst []byte, s Set) []byte {
	dst = AppendHistory(slices.Grow(dst, maxEncodedSetSize(s)), s.History)
	dst = binary.AppendUvarint(dst, uint64(len(s.Siblings)))
	for i := range s.Siblings {
		dst = appendSibling(dst, &s.Siblings[i])
	}
	return dst
}

// DecodeHistory decodes the output of AppendHistory and rejects any other input. The result does not refer to b.
func DecodeHistory(b []byte) (History, error) {
	const floorAt = 2
	if len(b) == floorAt+dotBytes && b[0] == format && b[1] == 0 {
		// This is the fast path for a last-writer-wins write, whose history has an empty version vector.
		return History{Floor: decodeDot(b[floorAt:])}, nil
	}
	if floor, entry, ok := parseSingleActorHistory(b); ok {
		return History{floor, []Dot{entry}}, nil
	}
	r := reader{b: b}
	h := r.readHistory()
	r.expectEnd()
	if r.err != nil {
		return History{}, r.err
	}
	return h, nil
}

// DecodeSet decodes the output of AppendSet and rejects any other input. The values in the result are slices of b.
func DecodeSet(b []byte) (Set, error) {
	// DecodeSet is small enough to be inlined, so this allocation stays on the caller's stack unless the set
	// escapes.
	return decodeSet(b, new(singleWriteSet))
}

func decodeSet(b []byte, scratch *singleWriteSet) (Set, error) {
	if scratch.decode(b) {
		return Set{History{scratch.floor, scratch.entry[:]}, scratch.sibling[:]}, nil
	}
	return decodeSetSlow(b)
}

// decodeSetSlow is the slow path of DecodeSet, which handles any set.
func decodeSetSlow(b []byte) (Set, error) {
	r := reader{b: b}
	s := Set{History: r.readHistory()}
	if n := r.readCount(MaxSiblings, minSiblingBytes); n > 0 {
		s.Siblings = make([]Sibling, n)
	}
	var newer Dot
	for i := range s.Siblings {
		s.Siblings[i] = r.readSibling(newer)
		newer = s.Siblings[i].Dot
		if r.err == nil && !s.Contains(newer) {
			r.fail("a sibling that the history does not contain")
		}
	}
	r.expectEnd()
	if r.err != nil {
		return Set{}, r.err
	}
	return s, nil
}

// JoinEncoded merges two encoded sets without modifying them. If a or b already equals the result, it is returned
// without copying. JoinEncoded does not allocate if both sets are last-writer-wins writes, or if each holds a
// single write by the same actor.
func JoinEncoded(a, b []byte) ([]byte, error) {
	if x, y := new(singleWriteSet), new(singleWriteSet); x.decode(a) && y.decode(b) {
		switch {
		case y.supersedes(x):
			return b, nil
		case x.supersedes(y), bytes.Equal(a, b):
			return a, nil
		}
	}
	if x, ok := decodeLastWriterWinsSet(a); ok {
		if y, ok := decodeLastWriterWinsSet(b); ok {
			if x.compare(&y) < 0 {
				return b, nil
			}
			return a, nil
		}
	}
	x, err := DecodeSet(a)
	if err != nil {
		return nil, err
	}
	y, err := DecodeSet(b)
	if err != nil {
		return nil, err
	}
	j := Join(x, y)
	switch {
	case j.Equal(x):
		return a, nil
	case j.Equal(y):
		return b, nil
	case len(j.V) > MaxActors || len(j.Siblings) > MaxSiblings:
		return nil, fmt.Errorf("%w: %d actors, %d siblings", ErrLimit, len(j.V), len(j.Siblings))
	}
	return AppendSet(make([]byte, 0, maxEncodedSetSize(j)), j), nil
}

// EncodedDots returns, for an encoded Set, the dot of its oldest sibling and the newest dot in its history, like
// Set.Min and Set.Max. It does not allocate. Unlike DecodeSet, it does not check that the history contains the
// siblings.
func EncodedDots(encodedSet []byte) (oldest, newest Dot, err error) {
	if dot, _, valueAt := parseSingleWrite(encodedSet); valueAt > 0 {
		return dot, dot, nil
	}
	r := reader{b: encodedSet}
	n, floor := r.readHistoryHeader()
	newest = floor
	d := Dot{}
	for i := range n {
		d = r.readVectorEntry(floor, d, i == 0)
		if newest.Less(d) {
			newest = d
		}
	}
	oldest = newest
	d = Dot{}
	for range r.readCount(MaxSiblings, minSiblingBytes) {
		d = r.readSibling(d).Dot
		oldest = d
	}
	r.expectEnd()
	if r.err != nil {
		return Dot{}, Dot{}, r.err
	}
	return oldest, newest, nil
}

// EncodedHasExpiredSibling reports whether the deadline of any sibling in an encoded Set has passed at nowMillis. It
// does not allocate. It stops at the first corrupt sibling.
func EncodedHasExpiredSibling(encodedSet []byte, nowMillis int64) bool {
	if _, deadline, valueAt := parseSingleWrite(encodedSet); valueAt > 0 {
		return deadline != 0 && deadline <= nowMillis
	}
	r := reader{b: encodedSet}
	actors, _ := r.readHistoryHeader()
	r.take(actors * dotBytes)
	for range r.readCount(MaxSiblings, minSiblingBytes) {
		if deadline := r.readSibling(Dot{}).Deadline; deadline != 0 && deadline <= nowMillis {
			return true
		}
	}
	return false
}

// decodeLastWriterWinsSet decodes a set that holds a single last-writer-wins write, without allocating. It returns false if b
// is anything else.
func decodeLastWriterWinsSet(b []byte) (Sibling, bool) {
	// The header holds the format byte, one byte for the length of the empty version vector, and the floor dot.
	const header = 2 + dotBytes
	if len(b) < header+1+minSiblingBytes || b[0] != format || b[1] != 0 || b[header] != 1 {
		return Sibling{}, false
	}
	r := reader{b: b, off: 2}
	floor := r.readDot()
	r.off++
	s := r.readSibling(Dot{})
	return s, r.off == len(b) && r.err == nil && s.Dot == floor
}

func appendDot(dst []byte, d Dot) []byte {
	dst = binary.BigEndian.AppendUint64(dst, d.Stamp)
	return binary.BigEndian.AppendUint64(dst, d.Actor)
}

func appendSibling(dst []byte, s *Sibling) []byte {
	var flags byte
	if s.Tombstone {
		flags |= flagTombstone
	}
	if s.Deadline != 0 {
		flags |= flagDeadline
	}
	dst = append(appendDot(dst, s.Dot), flags)
	if s.Deadline != 0 {
		dst = binary.BigEndian.AppendUint64(dst, uint64(s.Deadline))
	}
	dst = binary.AppendUvarint(dst, uint64(len(s.Value)))
	return append(dst, s.Value...)
}
