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
	filterNone  = 0 // no filter; every token may be present
	filterBloom = 1 // Bloom filter, probed as probeStride describes

	filterHeadBytes = 16
	maxLocations    = 16
)

// FilterParts is the number of equal parts into which a Bloom filter is divided. When memory is short, only the
// leading parts are loaded.
const FilterParts = 16

// filterWordsInMemory returns how many of a filter's 64-bit words are in memory when the given number of parts is
// loaded.
func filterWordsInMemory(words, parts int) int { return int(int64(words) * int64(parts) / FilterParts) }

// A Filter is a Bloom filter over tokens, built on the bits-and-blooms library. Tokens are already hashes, so bit
// positions come from double hashing (Kirsch and Mitzenmacher, "Less Hashing, Same Performance", 2006). Do not use
// the library's Add and Test, which hash again and would not match the file format. The zero Filter matches every
// token.
//
// A filter may have only a prefix of its bits in memory, in which case the other bits count as set. With k probes
// and a fraction s in memory, the false positive rate is about (1 - s/2)^k. For k = 8, half a filter gives 10%.
type Filter struct {
	bloom  bloom.BloomFilter // not a pointer, to save a dereference in each lookup
	size   fastModulus       // number of bits in the whole filter
	memory []byte            // off-heap storage for the bits; nil in a filter that is being built
}

// Free releases the filter's memory.
func (f *Filter) Free() {
	offheap.Free(f.memory)
	*f = Filter{}
}

// probeStride returns the distance between a token's filter probes. Probe i is at token + i*stride, modulo the
// filter size. This is part of the file format; see FORMAT.md.
func probeStride(token uint64) uint64 { return base.MixToken(token) | 1 }

// A fastModulus computes remainders by multiplication (Barrett reduction). On some CPUs, division would be nearly the
// whole cost of a filter lookup.
type fastModulus struct{ m, inverse uint64 }

// newFastModulus returns a modulus for m, which must be between 1 and 2^63.
func newFastModulus(m uint64) fastModulus { return fastModulus{m, math.MaxUint64 / m} }

// reduce returns v % m.
func (x fastModulus) reduce(v uint64) uint64 {
	quotient, _ := bits.Mul64(v, x.inverse) // may be one too low
	rest := v - quotient*x.m
	return min(rest, rest-x.m) // The subtraction wraps around unless rest >= m.
}

// newFilter builds a filter over all tokens in lists. The false positive rate is about 0.62^bitsPerKey.
func newFilter(lists [][]uint64, bitsPerKey float64) Filter {
	n := 0
	for _, tokens := range lists {
		n += len(tokens)
	}
	m := max(uint64(math.Ceil(float64(n)*bitsPerKey)), 64)
	k := min(max(int(math.Round(bitsPerKey*math.Ln2)), 1), maxLocations)
	f := Filter{bloom: *bloom.New(uint(m), uint(k)), size: newFastModulus(m)}
	for _, tokens := range lists {
		setBits(f.bloom.BitSet().Words(), f.size, k, tokens)
	}
	return f
}

// setBits sets the k filter bits of each token. It writes the words directly, because BitSet.Set is not inlined and
// would double the build time.
func setBits(words []uint64, size fastModulus, k int, tokens []uint64) {
	for _, at := range tokens {
		step := probeStride(at)
		for range k {
			bit := size.reduce(at)
			words[bit/64] |= 1 << (bit % 64)
			at += step
		}
	}
}

// MayContain returns false only if token was not added to the filter. It does not allocate.
//
// It tests the BitSet directly, because the library's TestLocations divides for each probe and treats bits that are
// not in memory as clear.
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

// appendFilter appends the encoding of f to dst. In this layout, k is the number of probes and m the number of
// bits:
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

// decodeFilter decodes the output of appendFilter, keeping only the given number of leading parts (see
// FilterParts). If the filter scheme is unknown, known is false. If the input is malformed, ok is false. The caller
// must free the filter.
func decodeFilter(b []byte, parts int) (f Filter, known, ok bool) {
	if len(b) < filterHeadBytes {
		return Filter{}, true, false
	}
	scheme := b[0]
	k := int(b[1])
	m := binary.LittleEndian.Uint64(b[8:])
	b = b[filterHeadBytes:]
	switch scheme {
	case filterNone:
		return Filter{}, true, k == 0 && m == 0 && len(b) == 0
	case filterBloom:
	default:
		return Filter{}, false, false
	}
	words := uint64(len(b) / 8)
	badSize := len(b)%8 != 0 || words == 0 || m > 64*words || m <= 64*(words-1)
	if badSize || k < 1 || k > maxLocations {
		return Filter{}, true, false
	}
	kept := filterWordsInMemory(int(words), parts)
	if kept == 0 {
		return Filter{}, true, true
	}
	memory := offheap.Alloc(8 * kept)
	set := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(memory))), kept)
	for i := range set {
		set[i] = binary.LittleEndian.Uint64(b[8*i:])
	}
	return Filter{bloom: *bloom.FromWithM(set, uint(m), uint(k)), size: newFastModulus(m), memory: memory}, true, true
}

// A tokenBuffer collects the tokens of a table being written, to build its filter. It uses off-heap memory, because
// a large table has millions of tokens that would soon be garbage.
type tokenBuffer struct {
	pool   *offheap.Pool
	memory [][]byte
	blocks [][]uint64 // the same buffers, viewed as slices of tokens; all but the last are full
	n      int
}

func (t *tokenBuffer) add(token uint64) {
	last := len(t.blocks) - 1
	if last < 0 || len(t.blocks[last]) == cap(t.blocks[last]) {
		b := t.pool.Get(t.pool.MinBufferBytes())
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
