package cache

import (
	"encoding/binary"

	"example.com/kvstore/lsm/internal/base"
)

// A recordRef is the place of a record: segment number × segment size + offset, in
// units of 8 bytes, and 1.
type recordRef uint32

const recordAlign = 8

// A record in a segment:
//
//	token u64 | max dot | units u16 | key length u16 | value length u16 | flags u8 | 0 u8 |
//	[min dot] | [deadline i64] | key | value | unused
//
// The flags, and which optional parts there are, are those of base.Record.Flags.
// The units say where the next record begins.
const headerBytes = 32

func recordBytes(r *base.Record) int {
	n := headerBytes + len(r.Key) + len(r.Value)
	if r.Min != r.Max {
		n += 16
	}
	if r.Deadline != 0 {
		n += 8
	}
	return n
}

// encodeRecord writes r into b, all of which is the record's from now on.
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

// decodeRecord gives the record at the start of b, which it aliases.
func decodeRecord(b []byte) base.Record {
	flags := b[30]
	r := base.Record{Token: binary.LittleEndian.Uint64(b), Max: base.Dot(b[8:]), Kind: base.Kind(flags & base.FlagKind)}
	klen := int(binary.LittleEndian.Uint16(b[26:]))
	vlen := int(binary.LittleEndian.Uint16(b[28:]))
	b = b[headerBytes:]
	r.Min = r.Max
	if flags&base.FlagRange != 0 {
		r.Min = base.Dot(b)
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

// allocatedBytes is how many bytes the record at the start of b takes.
func allocatedBytes(b []byte) int { return recordAlign * int(binary.LittleEndian.Uint16(b[24:])) }

// A segment holds records one after another.
type segment struct {
	part    // zero: not held
	used    int
	records int // also those that have left the index
}

// segmentPool are the memory of a shard's records.
//
// Invariant: at least one is free, so that what survives in one that is drained
// has a place.
type segmentPool struct {
	all       []segment
	allocator *segmentAllocator
	size      int   // of each
	limit     int   // how many may be held
	held      int   // how many are
	records   int   // of all
	free      []int // held, and in no queue
	vacant    []int // not held
}

// available is how many may be taken.
func (g *segmentPool) available() int { return len(g.free) + g.limit - g.held }

// take gives a free one.
func (g *segmentPool) take() int {
	if len(g.free) == 0 {
		g.grow()
	}
	n := len(g.free) - 1
	i := g.free[n]
	g.free = g.free[:n]
	return i
}

// grow holds one more.
func (g *segmentPool) grow() {
	i := len(g.all)
	if n := len(g.vacant); n > 0 {
		i = g.vacant[n-1]
		g.vacant = g.vacant[:n-1]
	} else {
		g.all = append(g.all, segment{})
	}
	g.all[i].part = g.allocator.take()
	g.held++
	g.free = append(g.free, i)
}

// put gives one back that is in no queue any more.
func (g *segmentPool) put(i int) {
	g.records -= g.all[i].records
	g.all[i].used = 0
	g.all[i].records = 0
	g.free = append(g.free, i)
}

// trim gives those above the limit back to the supply. There are as many free.
func (g *segmentPool) trim() {
	for ; g.held > g.limit; g.held-- {
		i := g.take()
		g.allocator.put(g.all[i].part)
		g.all[i] = segment{}
		g.vacant = append(g.vacant, i)
	}
}

// bytesAt gives the bytes from a record on.
func (g *segmentPool) bytesAt(r recordRef) []byte {
	off := (int(r) - 1) * recordAlign
	return g.all[off/g.size].b[off%g.size:]
}

// A queue is a ring of segments, oldest first.
type queue struct{ order []int }

func (q *queue) pop() int {
	i := q.order[0]
	q.order = q.order[:copy(q.order, q.order[1:])]
	return i
}

// allocInQueue gives n bytes at the end of the queue, nil when its last segment has none.
func (g *segmentPool) allocInQueue(q *queue, n int) ([]byte, recordRef) {
	if len(q.order) == 0 {
		return nil, 0
	}
	i := q.order[len(q.order)-1]
	s := &g.all[i]
	if s.used+n > g.size {
		return nil, 0
	}
	off := s.used
	s.used, s.records, g.records = s.used+n, s.records+1, g.records+1
	return s.b[off:s.used:s.used], recordRef((i*g.size+off)/recordAlign + 1)
}
