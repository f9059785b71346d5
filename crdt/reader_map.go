package crdt

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"

	"example.com/kvstore/vclock"
)

// An encodedFieldKey is a Field whose name aliases the input. The zero value sorts before every valid key.
type encodedFieldKey struct {
	name []byte
	kind Kind
}

// validateAndIndexFields validates the fields of a map without decoding them. The result aliases the input.
func (r *reader) validateAndIndexFields() fieldMap {
	if uint64(len(r.b)) > math.MaxUint32 {
		r.fail("a map that is too large")
	}
	n := r.readCount(minFieldBytes)
	if n == 0 {
		return fieldMap{}
	}
	starts := make([]uint32, n+1)
	var previous encodedFieldKey
	for i := 0; i < n && r.err == nil; i++ {
		i += r.validateFieldsFast(starts[i:n], &previous)
		if i < n {
			starts[i] = uint32(r.off)
			previous = r.validateField(previous)
		}
	}
	starts[n] = uint32(r.off)
	return fieldMap{encoded: &encodedFields{b: r.b, actors: r.actors, starts: starts}, count: n}
}

// validateFieldsFast is the fast path for validating fields, which is the main cost of reading a large map. It stores
// their offsets in starts and the last key in previous, and returns their number. It stops at the first field that is
// invalid, has a long or repeated name, or is not a register with one value or a counter with one total.
func (r *reader) validateFieldsFast(starts []uint32, previous *encodedFieldKey) (n int) {
	// The name is followed by the kind, the number of dots and the first dot.
	const fixedBytes = 2 + minDotBytes
	b := r.b
	off := r.off
	actors := r.actors[:min(len(r.actors), 0x80)]
	last := previous.name
	var padded [namePrefixBytes]byte
	lastPrefix := prefixOfName(&padded, copy(padded[:], last))
	for ; n < len(starts) && len(b)-off > namePrefixBytes; n++ {
		nameBytes := int(b[off])
		nameEnd := off + 1 + nameBytes
		end := nameEnd + fixedBytes
		if nameBytes >= 0x80 || len(b) <= end {
			break
		}
		fixed := (*[fixedBytes]byte)(b[nameEnd:end])
		if fixed[1] != 1 || int(fixed[2]) >= len(actors) {
			break
		}
		name := b[off+1 : nameEnd]
		prefix := prefixOfName((*[namePrefixBytes]byte)(b[off+1:]), nameBytes)
		if !lastPrefix.less(prefix) && string(last) >= string(name) {
			break
		}
		// The number is a register's length or a counter's total.
		number, size := uint64(b[end]), 1
		if number >= 0x80 {
			number, size = binary.Uvarint(b[end:])
			if size <= 0 || b[end+size-1] == 0 {
				break
			}
		}
		end += size
		kind := Kind(fixed[0])
		if kind == RegisterKind && number <= uint64(len(b)-end) {
			end += int(number)
		} else if kind == CounterKind && end < len(b) && b[end] == 0 {
			end++ // The counter has no request IDs.
		} else if kind == CounterKind {
			r.off = end
			r.validateRequests(r.readCount(minRequestBytes))
			end = r.off
		} else {
			break
		}
		actors[fixed[2]].recordDot(binary.BigEndian.Uint64(fixed[3:]))
		starts[n] = uint32(off)
		off = end
		last = name
		lastPrefix = prefix
		previous.kind = kind
	}
	r.off = off
	previous.name = last
	return n
}

// A namePrefix holds the first bytes of a name, padded with zeros. If one prefix is less than another, so is its name.
// Comparing these integers is much faster than comparing the names.
type namePrefix struct{ hi, lo uint64 }

const namePrefixBytes = 16

// prefixOfName returns the prefix of the name of the given length with which b begins.
func prefixOfName(b *[namePrefixBytes]byte, length int) namePrefix {
	const ones = uint64(math.MaxUint64)
	hi := binary.BigEndian.Uint64(b[:8])
	if length < 8 {
		return namePrefix{hi: hi &^ (ones >> (8 * uint(length)))}
	}
	return namePrefix{hi, binary.BigEndian.Uint64(b[8:]) &^ (ones >> (8 * uint(length-8)))}
}

func (p namePrefix) less(q namePrefix) bool { return p.hi < q.hi || (p.hi == q.hi && p.lo < q.lo) }

// validateField validates one field, which must sort after previous, and returns its key.
func (r *reader) validateField(previous encodedFieldKey) encodedFieldKey {
	key := encodedFieldKey{r.bytes(), Kind(r.byte())}
	if len(key.name) > MaxNameBytes {
		r.fail("a name that is too long")
	}
	items := 0
	switch key.kind {
	case CounterKind:
		items = r.validateDottedItems(minDotBytes+1, func() vclock.Dot {
			d := r.readDot()
			r.uvarint()
			return d
		})
		requests := r.readCount(minRequestBytes)
		r.validateRequests(requests)
		items += requests
	case SetKind:
		items = r.readCount(1 + 1 + minDotBytes)
		r.validateNextElements(items, nil)
	case RegisterKind:
		items = r.validateDottedItems(minDotBytes+1, func() vclock.Dot {
			d := r.readDot()
			r.bytes()
			return d
		})
	default:
		r.fail("unknown kind of field")
	}
	if items == 0 {
		r.fail("an empty field")
	}
	if cmp.Or(bytes.Compare(previous.name, key.name), cmp.Compare(previous.kind, key.kind)) >= 0 {
		r.fail("fields out of order")
	}
	return key
}

// validateDottedItems validates a list that is sorted by dot, and returns its length. readItem consumes one item.
func (r *reader) validateDottedItems(minItemBytes int, readItem func() vclock.Dot) int {
	n := r.readCount(minItemBytes)
	var previous vclock.Dot
	for i := range n {
		d := readItem()
		if i > 0 && !previous.Less(d) {
			r.fail("dots out of order")
		}
		previous = d
	}
	return n
}
