package table

import (
	"encoding/binary"
	"math"
	"math/bits"
	"unsafe"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

const (
	filterNone  = 0 // no filter: everything may be contained
	filterBloom = 1 // Bloom filter with the locations below

	filterHeadBytes = 16
	maxLocations    = 16
)

// A Filter is a Bloom filter over tokens. They are hashes already, so their bits are found by double
// hashing (Kirsch and Mitzenmacher, "Less Hashing, Same Performance", 2006). The zero filter admits
// every token.
type Filter struct {
	words  []uint64
	k      int
	size   modulus // the number of bits
	memory []byte  // off the Go heap, where the bits are; nil while the filter is built
}

// Free gives the memory of the bits back.
func (f *Filter) Free() {
	offheap.Free(f.memory)
	*f = Filter{}
}

// locations fills l with where the token's bits are, before the reduction
// modulo the size of the filter. The files depend on it: see FORMAT.md, scheme 1.
func locations(token uint64, l []uint64) {
	step := base.Mix(token) | 1
	for i := range l {
		l[i] = token + uint64(i)*step
	}
}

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
	f := Filter{k: min(max(int(math.Round(bitsPerKey*math.Ln2)), 1), maxLocations), size: newModulus(m)}
	f.words = make([]uint64, (m+63)/64)
	var memory [maxLocations]uint64
	l := memory[:f.k]
	for _, tokens := range lists {
		for _, t := range tokens {
			locations(t, l)
			for _, v := range l {
				bit := f.size.reduce(v)
				f.words[bit/64] |= 1 << (bit % 64)
			}
		}
	}
	return f
}

// MayContain is false only for a token that was not put in. It does not
// allocate.
func (f *Filter) MayContain(token uint64) bool {
	if f.words == nil {
		return true
	}
	var memory [maxLocations]uint64
	l := memory[:f.k]
	locations(token, l)
	for _, v := range l {
		if bit := f.size.reduce(v); f.words[bit/64]>>(bit%64)&1 == 0 {
			return false
		}
	}
	return true
}

// appendFilter appends
//
//	scheme u8 | k u8 | 0 u16 | 0 u32 | m u64 | words u64[]
func appendFilter(dst []byte, f Filter) []byte {
	if f.words == nil {
		return append(dst, make([]byte, filterHeadBytes)...)
	}
	dst = append(dst, filterBloom, uint8(f.k), 0, 0, 0, 0, 0, 0)
	dst = binary.LittleEndian.AppendUint64(dst, f.size.m)
	for _, w := range f.words {
		dst = binary.LittleEndian.AppendUint64(dst, w)
	}
	return dst
}

// decodeFilter reads what appendFilter wrote. known is false for a scheme of a
// newer version, ok is false for bytes that are no filter. The filter is the
// caller's, to be freed.
func decodeFilter(b []byte) (f Filter, known, ok bool) {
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
	memory := offheap.Alloc(8 * int(words))
	set := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(memory))), words)
	for i := range set {
		set[i] = binary.LittleEndian.Uint64(b[8*i:])
	}
	return Filter{words: set, k: k, size: newModulus(m), memory: memory}, true, true
}
