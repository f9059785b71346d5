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
	return fieldMap{encoded: &encodedFields{r.b, r.actors, starts}, count: n}
}

// validateFieldsFast is the fast path for validating fields, which is the main cost of reading a large map. It stores
// their offsets in starts and the last key in previous, and returns their number. It stops at the first field that is
// invalid, has a long or repeated name, or is not a register or counter with a single dot.
func (r *reader) validateFieldsFast(starts []uint32, previous *encodedFieldKey) (n int) {
	// The name is followed by the kind, the number of dots and the first dot.
	const fixedBytes = 2 + minDotBytes
	b := r.b[r.off:]
	actors := r.actors[:min(len(r.actors), 0x80)]
	last := *previous
	for ; n < len(starts) && len(b) > 0; n++ {
		nameEnd := 1 + int(b[0])
		end := nameEnd + fixedBytes
		if nameEnd > 0x80 || len(b) <= end {
			break
		}
		fixed := (*[fixedBytes]byte)(b[nameEnd:end])
		key := encodedFieldKey{b[1:nameEnd], Kind(fixed[0])}
		if fixed[1] != 1 || int(fixed[2]) >= len(actors) || !bytesLess(last.name, key.name) {
			break
		}
		// The number is a register's length or a counter's total.
		number, size := binary.Uvarint(b[end:])
		end += size
		if size <= 0 || (size > 1 && b[end-1] == 0) {
			break
		}
		if key.kind == RegisterKind && number <= uint64(len(b)-end) {
			end += int(number)
		} else if key.kind == CounterKind && end < len(b) && b[end] == 0 {
			end++ // The counter has no request IDs.
		} else {
			break
		}
		actors[fixed[2]].recordDot(binary.BigEndian.Uint64(fixed[3:]))
		starts[n] = uint32(len(r.b) - len(b))
		b = b[end:]
		last = key
	}
	r.off = len(r.b) - len(b)
	*previous = last
	return n
}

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
		items += r.validateDottedItems(minRequestBytes, func() vclock.Dot {
			d, _, _ := r.readIncrementWithID()
			return d
		})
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
		r.fail("unknown kind of a field")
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
