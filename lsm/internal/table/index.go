package table

import (
	"encoding/binary"
	"math/bits"
	"sort"
	"unsafe"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

// An Index finds the block of a token. Tokens are hashes, so a position computed
// from the token is close; but a node owns pieces of the token space and keys
// can be chosen, so the position only narrows a bisection.
//
// The tokens between the first and the last block's first token, scaled to 64
// bits, are cut into len(first) equal pieces. hint[p] is the first block whose
// first token lies in piece p or above. A part of an index, or a list of pages, has no hints.
type Index struct {
	first       []uint64 // first token of each block
	offset      []uint64 // of each block, and the end of the last
	hint        []uint32
	scale       uint      // leading zero bits of the span of first
	memory      []byte    // off the Go heap, where all three are
	visitedRuns base.Bits // by Stretch
}

// indexBytes is the memory of the index of n blocks.
func indexBytes(n int) int { return 8*n + 8*(n+1) + 4*(n+1) }

// newIndex makes room for n blocks. The caller fills first and offset, and then
// calls orient.
func newIndex(n int) Index {
	x := Index{memory: offheap.Alloc(indexBytes(n))}
	words := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(x.memory))), 2*n+1)
	x.first = words[:n:n]
	x.offset = words[n:]
	x.hint = unsafe.Slice((*uint32)(unsafe.Pointer(&x.memory[8*len(words)])), n+1)
	return x
}

// Free gives the memory back.
func (x *Index) Free() {
	offheap.Free(x.memory)
	*x = Index{}
}

// buildHints sets hint and scale.
func (x *Index) buildHints() {
	first := x.first
	n := len(first)
	if n == 0 {
		return
	}
	x.scale = uint(bits.LeadingZeros64(first[n-1] - first[0]))
	p := 0
	for i, t := range first {
		for last := x.hintBucket(t); p <= last; p++ {
			x.hint[p] = uint32(i)
		}
	}
	for ; p <= n; p++ {
		x.hint[p] = uint32(n)
	}
}

// hintBucket gives the piece of a token at or above the first; tokens above the last
// first token share its piece. It is monotone.
func (x *Index) hintBucket(token uint64) int {
	n := len(x.first)
	token = min(token, x.first[n-1])
	p, _ := bits.Mul64((token-x.first[0])<<x.scale, uint64(n))
	return int(p)
}

// candidateBlocks gives the blocks that may hold the token, both bounds included. More
// than one only when the token is the first of a block. hi < lo when every
// record is above the token.
func (x *Index) candidateBlocks(token uint64) (lo, hi int) {
	if len(x.first) == 0 || token < x.first[0] {
		return 0, -1
	}
	from := 0
	to := len(x.first)
	if x.hint != nil {
		p := x.hintBucket(token)
		from = int(x.hint[p])
		to = int(x.hint[p+1])
	}
	// Invariant: blocks before from start below the token, blocks from to on
	// above it.
	hi = from + sort.Search(to-from, func(i int) bool { return x.first[from+i] > token }) - 1
	lo = hi
	if x.first[hi] == token {
		lo = max(from+sort.Search(hi-from, func(i int) bool { return x.first[from+i] >= token })-1, 0)
	}
	return lo, hi
}

// appendIndexEntry appends first token - previous first token, stored length.
func appendIndexEntry(dst []byte, delta, length uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, delta), length)
}

// decodeBlockCount divides an index section into the number of blocks and their entries.
func decodeBlockCount(b []byte) (blocks int, entries []byte, ok bool) {
	n, k := binary.Uvarint(b)
	if k <= 0 || n > uint64(len(b)-k)/2 {
		return 0, nil, false
	}
	return int(n), b[k:], true
}

// An indexEntry is a block: its first token, and where it begins and ends in the file.
type indexEntry struct{ first, offset, end uint64 }

// next moves on to the entry at the beginning of b, and gives the rest.
func (e *indexEntry) next(b []byte) (rest []byte, ok bool) {
	delta, length, n := decodeEntry(b)
	if n <= 0 || e.first+delta < e.first || length < blockTrailerBytes || length > maxStoredBytes {
		return nil, false
	}
	e.first = e.first + delta
	e.offset = e.end
	e.end = e.end + length
	return b[n:], true
}

// decodeEntry reads two uvarints, and gives their size, or 0 if b does not begin with two. A get without
// its index passes a hundred entries, so the usual sizes, up to 8 bytes and 2, are read without a loop.
func decodeEntry(b []byte) (delta, length uint64, n int) {
	if len(b) >= 10 {
		word := binary.LittleEndian.Uint64(b)
		ends := ^word & 0x8080808080808080 // a bit in each byte that could be the last
		k := bits.TrailingZeros64(ends)/8 + 1
		if k <= 8 && b[k] >= 0x80 && b[k+1] < 0x80 {
			word &= ends ^ (ends - 1)
			word = word&0x007f007f007f007f | word&0x7f007f007f007f00>>1
			word = word&0x00003fff00003fff | word&0x3fff00003fff0000>>2
			word = word&0x000000000fffffff | word&0x0fffffff00000000>>4
			return word, uint64(b[k]&0x7f) | uint64(b[k+1])<<7, k + 2
		}
	}
	delta, k := binary.Uvarint(b)
	if k <= 0 {
		return 0, 0, 0
	}
	length, l := binary.Uvarint(b[k:])
	if l <= 0 {
		return 0, 0, 0
	}
	return delta, length, k + l
}

// decodeIndex reads the number of blocks and their entries. The blocks must
// fill the file from its header to end. The index is the caller's, to be freed.
func decodeIndex(b []byte, end uint64) (Index, bool) {
	n, b, ok := decodeBlockCount(b)
	if !ok {
		return Index{}, false
	}
	x := newIndex(n)
	e := indexEntry{end: base.HeaderBytes}
	for i := 0; i < n && ok; i++ {
		b, ok = e.next(b)
		x.first[i], x.offset[i] = e.first, e.offset
	}
	if !ok || len(b) != 0 || e.end != end {
		x.Free()
		return Index{}, false
	}
	x.offset[n] = end
	x.buildHints()
	return x, true
}
