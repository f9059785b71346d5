package cache

import (
	"encoding/binary"

	"example.com/kvstore/lsm/internal/base"
)

// A recordRef locates a record in a shard. It is (segment number × segment size + offset) / 8 + 1.
type recordRef uint32

const recordAlign = 8

// headerBytes is the size of the fixed part of a cached record, whose layout is:
//
//	token u64 | max dot | units u16 | key length u16 | value length u16 | flags u8 | 0 u8 |
//	[min dot] | [deadline i64] | key | value | unused
//
// The flags come from base.Record.Flags and select the optional fields. The units field is the distance to the next
// record, in multiples of recordAlign.
const headerBytes = 32

func recordBytes(r *base.Record) int { return headerBytes + base.VariableLen(r) }

// encodeRecord writes r into b and stores len(b) as the record's allocated size.
func encodeRecord(b []byte, r *base.Record) {
	binary.LittleEndian.PutUint64(b, r.Token)
	binary.LittleEndian.PutUint64(b[8:], r.Max.Stamp)
	binary.LittleEndian.PutUint64(b[16:], r.Max.Actor)
	binary.LittleEndian.PutUint16(b[24:], uint16(len(b)/recordAlign))
	binary.LittleEndian.PutUint16(b[26:], uint16(len(r.Key)))
	binary.LittleEndian.PutUint16(b[28:], uint16(len(r.Value)))
	b[30] = r.Flags()
	b = b[headerBytes:]
	if r.Min != r.Max {
		binary.LittleEndian.PutUint64(b, r.Min.Stamp)
		binary.LittleEndian.PutUint64(b[8:], r.Min.Actor)
		b = b[16:]
	}
	if r.Deadline != 0 {
		binary.LittleEndian.PutUint64(b, uint64(r.Deadline))
		b = b[8:]
	}
	copy(b[copy(b, r.Key):], r.Value)
}

// decodeRecord returns the record at the start of b. Its key and value alias b.
func decodeRecord(b []byte) base.Record {
	flags := b[30]
	r := base.Record{Token: binary.LittleEndian.Uint64(b), Max: base.DecodeDot(b[8:]), Kind: base.Kind(flags & base.FlagKind)}
	klen := int(binary.LittleEndian.Uint16(b[26:]))
	vlen := int(binary.LittleEndian.Uint16(b[28:]))
	b = b[headerBytes:]
	r.Min = r.Max
	if flags&base.FlagRange != 0 {
		r.Min = base.DecodeDot(b)
		b = b[16:]
	}
	if flags&base.FlagDeadline != 0 {
		r.Deadline = int64(binary.LittleEndian.Uint64(b))
		b = b[8:]
	}
	r.Key = b[:klen:klen]
	r.Value = b[klen : klen+vlen : klen+vlen]
	return r
}

func tokenOf(b []byte) uint64 { return binary.LittleEndian.Uint64(b) }

// recordAllocatedBytes returns the size of the record at the start of b, including unused space.
func recordAllocatedBytes(b []byte) int { return recordAlign * int(binary.LittleEndian.Uint16(b[24:])) }

// A segment holds records one after another.
type segment struct {
	segmentMemory // zero if the segment has no memory
	used          int
	records       int // includes records already removed from the index
}

// A segmentPool manages the memory segments that hold a shard's records.
//
// Invariant: at least one segment is available, to receive the surviving records of a segment being evicted.
type segmentPool struct {
	all       []segment
	allocator *segmentAllocator
	size      int   // bytes per segment
	limit     int   // maximum number of segments that may have memory
	held      int   // number of segments that have memory
	records   int   // total records in all segments
	free      []int // segments that have memory but are in no queue
	vacant    []int // segments without memory
}

// available returns the number of segments that can still be taken within the limit.
func (g *segmentPool) available() int { return len(g.free) + g.limit - g.held }

// take returns the number of a free segment, allocating one if necessary.
func (g *segmentPool) take() int {
	if len(g.free) == 0 {
		g.grow()
	}
	n := len(g.free) - 1
	i := g.free[n]
	g.free = g.free[:n]
	return i
}

// grow allocates memory for one more segment and adds it to the free list.
func (g *segmentPool) grow() {
	i := len(g.all)
	if n := len(g.vacant); n > 0 {
		i = g.vacant[n-1]
		g.vacant = g.vacant[:n-1]
	} else {
		g.all = append(g.all, segment{})
	}
	g.all[i].segmentMemory = g.allocator.take()
	g.held++
	g.free = append(g.free, i)
}

// put returns segment i, which must not be in a queue, to the free list.
func (g *segmentPool) put(i int) {
	g.records -= g.all[i].records
	g.all[i].used = 0
	g.all[i].records = 0
	g.free = append(g.free, i)
}

// trim returns free segments to the allocator until the pool is within its limit. The caller must have freed enough
// segments.
func (g *segmentPool) trim() {
	for g.held > g.limit {
		g.shrink()
	}
}

// shrink returns one free segment to the allocator, where any shard can take it.
func (g *segmentPool) shrink() {
	i := g.take()
	g.allocator.put(g.all[i].segmentMemory)
	g.all[i] = segment{}
	g.vacant = append(g.vacant, i)
	g.held--
}

// bytesAt returns the bytes from the start of record r to the end of its segment.
func (g *segmentPool) bytesAt(r recordRef) []byte {
	off := (int(r) - 1) * recordAlign
	return g.all[off/g.size].b[off%g.size:]
}

// A segmentQueue is a FIFO of segment numbers, oldest first.
type segmentQueue struct{ order []int }

func (q *segmentQueue) pop() int {
	i := q.order[0]
	q.order = q.order[:copy(q.order, q.order[1:])]
	return i
}

// allocInQueue allocates n bytes in q's newest segment. It returns nil if they do not fit.
func (g *segmentPool) allocInQueue(q *segmentQueue, n int) ([]byte, recordRef) {
	if len(q.order) == 0 {
		return nil, 0
	}
	i := q.order[len(q.order)-1]
	s := &g.all[i]
	if s.used+n > g.size {
		return nil, 0
	}
	off := s.used
	s.used += n
	s.records++
	g.records++
	return s.b[off:s.used:s.used], recordRef((i*g.size+off)/recordAlign + 1)
}
