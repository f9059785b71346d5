package table

import (
	"encoding/binary"
	"math"
	"math/bits"
	"unsafe"

	"github.com/bits-and-blooms/bloom/v3"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

const (
	filterNone  = 0 // no filter: everything may be contained
	filterBloom = 1 // Bloom filter with the locations below

	filterHeadBytes = 16
	maxLocations    = 16
)

// WholeFilter is the number of shares of a filter, of which any may be kept in memory.
const WholeFilter = 16

// residentWords is how many words are in so many shares.
func residentWords(words, shares int) int { return int(int64(words) * int64(shares) / WholeFilter) }

// A Filter is a Bloom filter of bits-and-blooms over tokens. Tokens are hashes already, so their
// locations are found by double hashing (Kirsch and Mitzenmacher, "Less Hashing, Same Performance",
// 2006). The library's Add and Test would hash them again, to other locations than the files have,
// and must not be used. The zero filter admits every token.
//
// Only the first of its words may be in memory. The other bits then count as set, so a share s of a
// filter with k locations has about (1 - s/2)^k false positives: with k = 8 a half has a tenth.
type Filter struct {
	bloom  bloom.BloomFilter // by value, which saves a lookup one load from memory
	size   modulus           // the number of bits
	memory []byte            // off the Go heap, where the bits are; nil while the filter is built
}

// Free gives the memory of the bits back.
func (f *Filter) Free() {
	offheap.Free(f.memory)
	*f = Filter{}
}

// probeStride is the distance between the locations of a token's bits, of which the token itself is the
// first, before the reduction modulo the size of the filter. The files depend on it: see FORMAT.md.
func probeStride(token uint64) uint64 { return base.Mix(token) | 1 }

// A modulus gives remainders by multiplying (Barrett). On some processors the divisions would be
// nearly all the cost of a filter.
type modulus struct{ m, inverse uint64 }

// newModulus takes m from 1 to 2^63.
func newModulus(m uint64) modulus { return modulus{m, math.MaxUint64 / m} }

// reduce is v % m.
func (x modulus) reduce(v uint64) uint64 {
	quotient, _ := bits.Mul64(v, x.inverse) // or one less
	rest := v - quotient*x.m
	return min(rest, rest-x.m) // which wraps around unless rest is m or more
}

// newFilter builds the filter of the tokens, which come in several lists. With b bits a
// token the rate of false positives is about 0.62^b.
func newFilter(lists [][]uint64, bitsPerKey float64) Filter {
	n := 0
	for _, tokens := range lists {
		n += len(tokens)
	}
	m := max(uint64(math.Ceil(float64(n)*bitsPerKey)), 64)
	k := min(max(int(math.Round(bitsPerKey*math.Ln2)), 1), maxLocations)
	f := Filter{bloom: *bloom.New(uint(m), uint(k)), size: newModulus(m)}
	for _, tokens := range lists {
		setBits(f.bloom.BitSet().Words(), f.size, k, tokens)
	}
	return f
}

// setBits writes to the words of a BitSet, because its Set is not inlined and doubles the time of a build.
func setBits(words []uint64, size modulus, k int, tokens []uint64) {
	for _, at := range tokens {
		step := probeStride(at)
		for range k {
			bit := size.reduce(at)
			words[bit/64] |= 1 << (bit % 64)
			at += step
		}
	}
}

// MayContain is false only for a token that was not put in. It does not allocate.
//
// It asks the filter's BitSet, because TestLocations divides for each location, and takes the bits
// that are not in memory for clear.
func (f *Filter) MayContain(token uint64) bool {
	set := f.bloom.BitSet()
	at := token
	step := probeStride(token)
	for range f.bloom.K() {
		if bit := uint(f.size.reduce(at)); !set.Test(bit) && bit < set.Len() {
			return false
		}
		at += step
	}
	return true
}

// appendFilter appends
//
//	scheme u8 | k u8 | 0 u16 | 0 u32 | m u64 | words u64[]
func appendFilter(dst []byte, f Filter) []byte {
	if f.bloom.K() == 0 {
		return append(dst, make([]byte, filterHeadBytes)...)
	}
	dst = append(dst, filterBloom, uint8(f.bloom.K()), 0, 0, 0, 0, 0, 0)
	dst = binary.LittleEndian.AppendUint64(dst, f.size.m)
	for _, w := range f.bloom.BitSet().Words() {
		dst = binary.LittleEndian.AppendUint64(dst, w)
	}
	return dst
}

// decodeFilter reads some shares of what appendFilter wrote. known is false for a scheme of a
// newer version, ok is false for bytes that are no filter. The filter is the
// caller's, to be freed.
func decodeFilter(b []byte, shares int) (f Filter, known, ok bool) {
	if len(b) < filterHeadBytes {
		return Filter{}, true, false
	}
	scheme, k, m := b[0], int(b[1]), binary.LittleEndian.Uint64(b[8:])
	b = b[filterHeadBytes:]
	switch scheme {
	case filterNone:
		return Filter{}, true, k == 0 && m == 0 && len(b) == 0
	case filterBloom:
	default:
		return Filter{}, false, false
	}
	words := uint64(len(b) / 8)
	if len(b)%8 != 0 || k < 1 || k > maxLocations || words == 0 || m > 64*words || m <= 64*(words-1) {
		return Filter{}, true, false
	}
	kept := residentWords(int(words), shares)
	if kept == 0 {
		return Filter{}, true, true
	}
	memory := offheap.Alloc(8 * kept)
	set := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(memory))), kept)
	for i := range set {
		set[i] = binary.LittleEndian.Uint64(b[8*i:])
	}
	return Filter{bloom: *bloom.FromWithM(set, uint(m), uint(k)), size: newModulus(m), memory: memory}, true, true
}

// tokenBuffer are those of a table that is being written, for its filter. They lie
// off the Go heap: a large table has millions, which are garbage right after.
type tokenBuffer struct {
	pool   *offheap.Pool
	memory [][]byte
	blocks [][]uint64 // in memory, full but for the last
	n      int
}

func (t *tokenBuffer) add(token uint64) {
	last := len(t.blocks) - 1
	if last < 0 || len(t.blocks[last]) == cap(t.blocks[last]) {
		b := t.pool.Get(t.pool.PieceBytes())
		t.memory = append(t.memory, b)
		t.blocks = append(t.blocks, unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(b))), len(b)/8)[:0])
		last++
	}
	t.blocks[last] = append(t.blocks[last], token)
	t.n++
}

func (t *tokenBuffer) free() {
	for _, b := range t.memory {
		t.pool.Put(b)
	}
	t.memory = nil
	t.blocks = nil
	t.n = 0
}
