package table

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/bits"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/vclock"
)

// A block, before compression, is
//
//	body[n] | slot u16[n] | size u16[n] | key length u16[n] | flags u8[n] | millis u64 | shift u8 | n u16
//
// and a body
//
//	key | [token u64] | [actor] | millis varint | counter uvarint | [min dot] | [deadline varint] | value
//
// A slot holds the 16 bits of a token that distinguish the records of a block: (token - first) >> shift. Sizes, key
// lengths and flags are stored in columns, because runs of equal values compress to almost nothing.
const (
	columnBytes = 7  // bytes per record in the slot, size, key length and flags columns
	tailBytes   = 11 // size of the fields after the columns

	// flagToken is set if a record stores its token, because the token is not the hash of its key.
	flagToken = 0x10
	// The flag bits from actorShift up identify a record's actor (writer ID). They hold actorIndex, actorRaw, or a
	// smaller number that is itself an index into the table's actor dictionary.
	actorShift = 5
	// actorIndex means that the record stores its actor as an index into the table's actor dictionary.
	actorIndex = 6
	// actorRaw means that the record stores the full ID of its actor.
	actorRaw        = 7
	bodyOffsetLimit = 1 << 16

	// maxBlockBytes is the maximum uncompressed size of a block, reached by one record with the largest key and
	// value.
	maxBlockBytes = base.MaxKeyBytes + base.MaxValueBytes + 128
)

// blockWriter gathers the records of one block.
type blockWriter struct {
	body   []byte
	tokens []uint64
	sizes  []uint16
	keys   []uint16
	flags  []uint8
	millis uint64
}

func (b *blockWriter) len() int { return len(b.tokens) }

// size returns the uncompressed size that the block would have if it were finished now.
func (b *blockWriter) size() int { return len(b.body) + columnBytes*len(b.tokens) + tailBytes }

func (b *blockWriter) reset() {
	b.body = b.body[:0]
	b.tokens = b.tokens[:0]
	b.sizes = b.sizes[:0]
	b.keys = b.keys[:0]
	b.flags = b.flags[:0]
}

func (b *blockWriter) add(r *base.Record, actors *actorDictionary) {
	start := len(b.body)
	millis := r.Max.Stamp >> 16
	if len(b.tokens) == 0 {
		b.millis = millis
	}
	flags := r.Flags()
	b.body = append(b.body, r.Key...)
	if r.Token != base.Token(r.Key) {
		flags |= flagToken
		b.body = binary.LittleEndian.AppendUint64(b.body, r.Token)
	}
	switch i, ok := actors.index(r.Max.Actor); {
	case !ok:
		flags |= actorRaw << actorShift
		b.body = binary.LittleEndian.AppendUint64(b.body, r.Max.Actor)
	case i >= actorIndex:
		flags |= actorIndex << actorShift
		b.body = binary.AppendUvarint(b.body, i)
	default:
		flags |= uint8(i) << actorShift
	}
	b.body = binary.AppendVarint(b.body, int64(millis)-int64(b.millis))
	b.body = binary.AppendUvarint(b.body, r.Max.Stamp&0xffff)
	if flags&base.FlagRange != 0 {
		b.body = base.AppendDot(b.body, r.Min)
	}
	if flags&base.FlagDeadline != 0 {
		b.body = binary.AppendVarint(b.body, r.Deadline-int64(millis))
	}
	b.body = append(b.body, r.Value...)
	b.tokens = append(b.tokens, r.Token)
	b.sizes = append(b.sizes, uint16(len(b.body)-start))
	b.keys = append(b.keys, uint16(len(r.Key)))
	b.flags = append(b.flags, flags)
}

// finish returns the encoded, uncompressed block. The result is valid until reset, which must be called before the
// next add.
func (b *blockWriter) finish() []byte {
	n := len(b.tokens)
	first := b.tokens[0]
	last := b.tokens[n-1]
	shift := max(bits.Len64(last-first)-16, 0)
	b.sizes[n-1] = 0
	out := b.body
	for _, t := range b.tokens {
		out = binary.LittleEndian.AppendUint16(out, uint16((t-first)>>shift))
	}
	for _, s := range b.sizes {
		out = binary.LittleEndian.AppendUint16(out, s)
	}
	for _, k := range b.keys {
		out = binary.LittleEndian.AppendUint16(out, k)
	}
	out = append(out, b.flags...)
	out = binary.LittleEndian.AppendUint64(out, b.millis)
	out = append(out, uint8(shift))
	out = binary.LittleEndian.AppendUint16(out, uint16(n))
	b.body = out
	return out
}

// A block is a parsed data block. Its slices alias the uncompressed content.
//
// Records are decoded and validated on demand. A lookup does a binary search of the slots and sums the preceding
// sizes to locate the record.
type block struct {
	bodies                    []byte
	slots, sizes, keys, flags []byte // columns
	n                         int
	first                     uint64 // token of the first record
	millis                    uint64
	shift                     uint8
}

// parseBlock locates the columns of an uncompressed block whose first token is given. It returns false if the block
// is malformed.
func parseBlock(content []byte, first uint64) (b block, ok bool) {
	end := len(content) - tailBytes
	if end < 0 {
		return block{}, false
	}
	tail := content[end:]
	b.first = first
	b.millis = binary.LittleEndian.Uint64(tail)
	b.shift = tail[8]
	b.n = int(binary.LittleEndian.Uint16(tail[9:]))
	bodies := end - columnBytes*b.n
	if b.n == 0 || bodies < 0 || b.shift > 48 || b.millis >= 1<<48 {
		return block{}, false
	}
	b.bodies = content[:bodies:bodies]
	content = content[bodies:end]
	b.slots = content[:2*b.n]
	content = content[2*b.n:]
	b.sizes = content[:2*b.n]
	content = content[2*b.n:]
	b.keys = content[:2*b.n]
	b.flags = content[2*b.n:]
	return b, true
}

func (b *block) slot(i int) uint64 { return uint64(binary.LittleEndian.Uint16(b.slots[2*i:])) }

// bodyOffset returns the offset of record i by summing the preceding sizes, four at a time.
func (b *block) bodyOffset(i int) int {
	const even = 0x0000ffff0000ffff
	sizes := b.sizes[:2*i]
	sums := uint64(0)
	sum := 0
	for ; len(sizes) >= 8; sizes = sizes[8:] {
		v := binary.LittleEndian.Uint64(sizes)
		sums += v&even + v>>16&even // two 32-bit sums, which cannot overflow because n < 2^16
	}
	for ; len(sizes) > 0; sizes = sizes[2:] {
		sum += int(binary.LittleEndian.Uint16(sizes))
	}
	return sum + int(sums>>32) + int(uint32(sums))
}

// A recordPos is a record's index and byte offset within a block.
type recordPos struct{ i, from int }

func (b *block) posOf(i int) recordPos { return recordPos{i, b.bodyOffset(i)} }

// next returns the position of the record after p.
func (b *block) next(p recordPos) recordPos {
	return recordPos{p.i + 1, p.from + int(binary.LittleEndian.Uint16(b.sizes[2*p.i:]))}
}

// decodeKey returns the token and key of the record at p, and the rest of its body. ok is false if the record is
// out of bounds or too short, or if its token does not match its slot.
func (b *block) decodeKey(p recordPos) (token uint64, key, rest []byte, ok bool) {
	size := int(binary.LittleEndian.Uint16(b.sizes[2*p.i:]))
	k := int(binary.LittleEndian.Uint16(b.keys[2*p.i:]))
	if p.i == b.n-1 {
		if size != 0 {
			return 0, nil, nil, false
		}
		size = len(b.bodies) - p.from
	}
	need := k
	if b.flags[p.i]&flagToken != 0 {
		need += 8
	}
	if p.from >= bodyOffsetLimit || need > size || size > len(b.bodies)-p.from {
		return 0, nil, nil, false
	}
	body := b.bodies[p.from : p.from+size : p.from+size]
	key = body[:k:k]
	rest = body[k:]
	if b.flags[p.i]&flagToken != 0 {
		token = binary.LittleEndian.Uint64(rest)
		rest = rest[8:]
	} else {
		token = base.Token(key)
	}
	return token, key, rest, token >= b.first && (token-b.first)>>b.shift == b.slot(p.i)
}

// compare orders the record at p against (token, key).
func (b *block) compare(p recordPos, token uint64, key []byte) (c int, ok bool) {
	t, k, _, ok := b.decodeKey(p)
	if t != token {
		return cmp.Compare(t, token), ok
	}
	return bytes.Compare(k, key), ok
}

// search returns the position of the first record at or after (token, key) and reports whether it is an exact
// match. If there is no such record, p.i is b.n. ok is false if the search met a malformed record.
func (b *block) search(token uint64, key []byte) (p recordPos, found, ok bool) {
	if token < b.first {
		return recordPos{}, false, true
	}
	want := (token - b.first) >> b.shift
	lo, hi := 0, b.n
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		c := cmp.Compare(b.slot(mid), want)
		if c == 0 {
			p = b.posOf(mid)
			if c, ok = b.compare(p, token, key); !ok {
				return recordPos{}, false, false
			}
		}
		switch {
		case c == 0:
			return p, true, true
		case c < 0:
			lo = mid + 1
		default:
			hi = mid
		}
	}
	return b.posOf(lo), false, true
}

// decodeRecord decodes the record at p into r. Key and Value alias the block. It returns false if the record is
// malformed or its token does not match its slot.
func (b *block) decodeRecord(p recordPos, actors []uint64, r *base.Record) bool {
	token, key, rest, ok := b.decodeKey(p)
	flags := b.flags[p.i]
	kind := base.Kind(flags & base.FlagKind)
	if !ok || kind == 0 {
		return false
	}
	var actor uint64
	switch code := flags >> actorShift; code {
	case actorRaw:
		if len(rest) < 8 {
			return false
		}
		actor = binary.LittleEndian.Uint64(rest)
		rest = rest[8:]
	default:
		index := uint64(code)
		if code == actorIndex {
			v, n := binary.Uvarint(rest)
			if n <= 0 {
				return false
			}
			index = v
			rest = rest[n:]
		}
		if index >= uint64(len(actors)) {
			return false
		}
		actor = actors[index]
	}
	delta, n := binary.Varint(rest)
	if n <= 0 {
		return false
	}
	rest = rest[n:]
	counter, n := binary.Uvarint(rest)
	millis := b.millis + uint64(delta)
	if n <= 0 || counter > 0xffff || millis >= 1<<48 {
		return false
	}
	rest = rest[n:]
	dot := vclock.Dot{Stamp: millis<<16 | counter, Actor: actor}
	lowest := dot
	if flags&base.FlagRange != 0 {
		if len(rest) < 16 {
			return false
		}
		lowest = base.DecodeDot(rest)
		rest = rest[16:]
	}
	var deadline int64
	if flags&base.FlagDeadline != 0 {
		d, n := binary.Varint(rest)
		if n <= 0 {
			return false
		}
		deadline = d + int64(millis)
		rest = rest[n:]
	}
	if len(rest) > base.MaxValueBytes {
		return false
	}
	// Assign the fields one by one. A struct literal would be built on the stack and then copied, which stalls the
	// CPU.
	r.Token = token
	r.Key = key
	r.Value = rest
	r.Kind = kind
	r.Deadline = deadline
	r.Min = lowest
	r.Max = dot
	r.Newer = vclock.Dot{}
	return true
}
