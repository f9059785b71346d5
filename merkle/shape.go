package merkle

import (
	"encoding/binary"
	"fmt"
)

const (
	// Fanout is the number of children of an inner node. Finding one difference transfers 8·Fanout bytes at each of
	// log(n)/log(Fanout) levels. Fanouts 2 and 4 both minimize that total, and 4 needs half as many round trips.
	Fanout = 4

	// LeafRecords is the maximum average number of records per leaf.
	LeafRecords = 4

	// MaxDepth limits a tree to 4^10 leaves, or 22 MiB. With more than 4 million records, leaves exceed
	// LeafRecords; split the range and compare each part separately.
	MaxDepth = 10

	shapeBytes = 17
)

// A Range is an inclusive range of tokens.
type Range struct{ Lo, Hi uint64 }

// The following methods divide a Range into a number of parts that is a power of two. All parts except the last
// have the same size.

// partSizeMinusOne returns the size of one part, minus one, when r is divided into partCount parts. The size itself
// could be 2^64, which overflows.
func (r Range) partSizeMinusOne(partCount uint64) uint64 { return (r.Hi - r.Lo) / partCount }

// partIndex returns the index of the part that contains x when r is divided into partCount parts.
func (r Range) partIndex(partCount, x uint64) uint64 {
	if partCount == 1 {
		return 0
	}
	return (x - r.Lo) / (r.partSizeMinusOne(partCount) + 1)
}

// part divides r into partCount parts and returns part i.
func (r Range) part(partCount, i uint64) Range {
	size := r.partSizeMinusOne(partCount)
	offset := i * (size + 1)
	return Range{r.Lo + offset, r.Lo + min(offset+size, r.Hi-r.Lo)}
}

func (r Range) contains(x uint64) bool { return r.Lo <= x && x <= r.Hi }

// A Shape is the token range and depth of a tree. Only trees of the same shape can be compared, so both sides must
// agree on it before building.
type Shape struct {
	Range
	Depth uint8 // levels below the root; the tree has 4^Depth leaves
}

// NewShape returns a shape suitable for the given number of records with tokens in [lo, hi]. Pass the larger of the
// two sides' record counts; an estimate is enough.
func NewShape(lo, hi, records uint64) Shape {
	s := Shape{Range: Range{lo, hi}}
	for s.Depth < MaxDepth && records > LeafRecords*s.leafCount() {
		s.Depth++
	}
	for s.Depth > 0 && !s.isValid() {
		s.Depth--
	}
	return s
}

// isValid reports whether s is within the limits and every leaf covers at least one token.
func (s Shape) isValid() bool {
	if s.Lo > s.Hi || s.Depth > MaxDepth {
		return false
	}
	last := s.leafCount() - 1
	return last*(s.partSizeMinusOne(s.leafCount())+1) <= s.Hi-s.Lo
}

func (s Shape) leafCount() uint64 { return nodesAt(int(s.Depth)) }

func (s Shape) leafRange(i uint32) Range { return s.part(s.leafCount(), uint64(i)) }

// nodeRange returns the token range of node i at the given level.
func (s Shape) nodeRange(level int, i uint32) Range {
	below := 2 * (int(s.Depth) - level)
	return Range{s.leafRange(i << below).Lo, s.leafRange((i+1)<<below - 1).Hi}
}

// nodesAt returns the number of nodes at a level.
func nodesAt(level int) uint64 { return 1 << (2 * level) }

// nodesAbove returns the total number of nodes in all levels above the given level.
func nodesAbove(level int) uint64 { return (nodesAt(level) - 1) / (Fanout - 1) }

// Append appends the encoding of s, 17 bytes, to dst. The encoding is, with sizes in bytes:
//
//	lo 8 | hi 8 | depth 1          big-endian
func (s Shape) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, s.Lo)
	dst = binary.BigEndian.AppendUint64(dst, s.Hi)
	return append(dst, s.Depth)
}

// DecodeShape decodes the shape at the start of data, and returns what follows it.
func DecodeShape(data []byte) (s Shape, rest []byte, err error) {
	if len(data) < shapeBytes {
		return Shape{}, nil, fmt.Errorf("%w: shape of %d bytes", ErrMalformed, len(data))
	}
	s = Shape{Range{binary.BigEndian.Uint64(data), binary.BigEndian.Uint64(data[8:])}, data[16]}
	if !s.isValid() {
		return Shape{}, nil, fmt.Errorf("%w: range %x to %x cannot have depth %d", ErrMalformed, s.Lo, s.Hi, s.Depth)
	}
	return s, data[shapeBytes:], nil
}
