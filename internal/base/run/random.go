package run

import "math/rand/v2"

// NewRand returns a random number generator that is determined by seed, name and stream. If seed is 0, the generator
// is seeded randomly.
func NewRand(seed uint64, name string, stream uint64) *rand.Rand {
	if seed == 0 {
		return rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	}
	for _, b := range []byte(name) {
		seed = MixBits(seed ^ uint64(b))
	}
	return rand.New(rand.NewPCG(seed, stream))
}

// MixBits is a bijection whose output bits all depend on all input bits (the
// finalizer of SplitMix64, Steele, Lea and Flood 2014).
func MixBits(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
