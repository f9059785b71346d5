package table

import (
	"encoding/binary"
	"math/bits"
	"sort"
	"unsafe"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

// An Index maps a token to its block. Tokens are hashes, so interpolation usually comes close. But a node owns only
// parts of the token space and keys can be adversarial, so interpolation is used only to narrow a binary search.
//
// For that purpose, the range of the blocks' first tokens is widened to a power of two and divided into equal
// buckets, as many as there are blocks. hint[p] is the number of blocks that start before bucket p. An Index that
// covers only part of a table, or that lists index pages instead of blocks, has no buckets.
type Index struct {
	first       []uint64 // first token of each block
	offset      []uint64 // file offset of each block, then the end of the last block
	hint        []uint32
	scale       uint      // left shift that stretches the range of the blocks' first tokens to 64 bits, for interpolation
	memory      []byte    // off-heap memory that backs the three slices above
	visitedRuns base.Bits // runs of blocks that IterUnvisitedNearbyBlocks has already returned
}

// indexBytes returns the memory needed for an index of n blocks.
func indexBytes(n int) int { return 8*n + 8*(n+1) + 4*(n+1) }

// newIndex allocates an index for n blocks. The caller must fill in first and offset, and then call buildInterpolationTable.
func newIndex(n int) Index {
	x := Index{memory: offheap.Alloc(indexBytes(n))}
	words := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(x.memory))), 2*n+1)
	x.first = words[:n:n]
	x.offset = words[n:]
	x.hint = unsafe.Slice((*uint32)(unsafe.Pointer(&x.memory[8*len(words)])), n+1)
	return x
}

// Free releases the index's memory.
func (x *Index) Free() {
	offheap.Free(x.memory)
	*x = Index{}
}

// buildInterpolationTable builds the interpolation table that narrows the binary search for a token's block.
func (x *Index) buildInterpolationTable() {
	first := x.first
	n := len(first)
	if n == 0 {
		return
	}
	x.scale = uint(bits.LeadingZeros64(first[n-1] - first[0]))
	p := 0
	for i, t := range first {
		for last := x.interpolationBucket(t); p <= last; p++ {
			x.hint[p] = uint32(i)
		}
	}
	for ; p <= n; p++ {
		x.hint[p] = uint32(n)
	}
}

// interpolationBucket returns the interpolation bucket that contains token. A higher token never gets a lower bucket. The
// token must not lie before the first block. Tokens beyond the start of the last block share that block's bucket.
func (x *Index) interpolationBucket(token uint64) int {
	n := len(x.first)
	token = min(token, x.first[n-1])
	p, _ := bits.Mul64((token-x.first[0])<<x.scale, uint64(n))
	return int(p)
}

// candidateBlocks returns the inclusive range of blocks that may contain token. That is normally one block. If a
// block starts with token, the preceding block is included too, because several keys can share a token. If every
// record is above token, hi is less than lo.
func (x *Index) candidateBlocks(token uint64) (lo, hi int) {
	if len(x.first) == 0 || token < x.first[0] {
		return 0, -1
	}
	from := 0
	to := len(x.first)
	if x.hint != nil {
		p := x.interpolationBucket(token)
		from = int(x.hint[p])
		to = int(x.hint[p+1])
	}
	// Invariant: the blocks in first[:from] start below token, and those in first[to:] start above it.
	hi = from + sort.Search(to-from, func(i int) bool { return x.first[from+i] > token }) - 1
	lo = hi
	if x.first[hi] == token {
		lo = max(from+sort.Search(hi-from, func(i int) bool { return x.first[from+i] >= token })-1, 0)
	}
	return lo, hi
}

// appendIndexEntry appends a block's index entry: the delta from the previous block's first token, and the block's
// on-disk length.
func appendIndexEntry(dst []byte, delta, length uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, delta), length)
}

// decodeBlockCount splits an index section into its block count and its encoded entries.
func decodeBlockCount(b []byte) (blocks int, entries []byte, ok bool) {
	n, k := binary.Uvarint(b)
	if k <= 0 || n > uint64(len(b)-k)/2 {
		return 0, nil, false
	}
	return int(n), b[k:], true
}

// An indexEntry holds a block's first token and its start and end offsets in the file.
type indexEntry struct{ first, offset, end uint64 }

// next advances e by decoding the entry at the start of b, and returns the remaining bytes.
func (e *indexEntry) next(b []byte) (rest []byte, ok bool) {
	delta, length, n := decodeEntry(b)
	if n <= 0 || e.first+delta < e.first || length < blockTrailerBytes || length > maxStoredBytes {
		return nil, false
	}
	e.first += delta
	e.offset = e.end
	e.end += length
	return b[n:], true
}

// decodeEntry decodes two uvarints and returns their total size, or 0 if they are malformed. A Get without an
// in-memory index decodes about a hundred entries, so the common case (a delta of up to 8 bytes and a 2-byte
// length) avoids loops.
func decodeEntry(b []byte) (delta, length uint64, n int) {
	if len(b) >= 10 {
		word := binary.LittleEndian.Uint64(b)
		ends := ^word & 0x8080808080808080 // marks each byte that has no continuation bit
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

// decodeIndex decodes a table's index. The blocks that it lists must start right after the file header and stop
// exactly at the offset given by end. The caller must free the index.
func decodeIndex(b []byte, end uint64) (Index, bool) {
	n, b, ok := decodeBlockCount(b)
	if !ok {
		return Index{}, false
	}
	x := newIndex(n)
	e := indexEntry{end: base.HeaderBytes}
	for i := 0; i < n && ok; i++ {
		b, ok = e.next(b)
		x.first[i] = e.first
		x.offset[i] = e.offset
	}
	if !ok || len(b) != 0 || e.end != end {
		x.Free()
		return Index{}, false
	}
	x.offset[n] = end
	x.buildInterpolationTable()
	return x, true
}
