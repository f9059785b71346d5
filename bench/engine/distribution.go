package main

import (
	"math"
	"math/rand/v2"
)

// theta is the skew of YCSB's zipfian distribution: of 1 M keys the most frequent
// one gets 6.5 % of the requests and the first tenth 84 %.
const theta = 0.99

// A zipf draws ranks below n by the method of Gray et al., "Quickly Generating
// Billion-Record Synthetic Databases" (1994), section 3.2, as YCSB does. It is
// read only and shared by all callers.
type zipf struct {
	n                 uint64
	zetan, alpha, eta float64
}

func newZipf(n uint64) *zipf {
	z := &zipf{n: n, alpha: 1 / (1 - theta)}
	for i := range n {
		z.zetan += math.Pow(float64(i+1), -theta)
	}
	zeta2 := 1 + math.Pow(2, -theta)
	z.eta = (1 - math.Pow(2/float64(n), 1-theta)) / (1 - zeta2/z.zetan)
	return z
}

func (z *zipf) rank(rng *rand.Rand) uint64 {
	u := rng.Float64()
	switch uz := u * z.zetan; {
	case uz < 1:
		return 0
	case uz < 1+math.Pow(2, -theta):
		return min(1, z.n-1)
	}
	return min(uint64(float64(z.n)*math.Pow(z.eta*u-z.eta+1, z.alpha)), z.n-1)
}

// A keyspace chooses the keys that one caller accesses.
type keyspace struct {
	draw     string // "uniform", "zipf", "latest", "absent"
	rng      *rand.Rand
	zipf     *zipf // used by the "zipf" and "latest" distributions
	keys     uint64
	caller   uint64
	callers  uint64
	inserted uint64 // number of keys that this caller has inserted
}

// next returns the number of a key to read or update. Zipfian ranks are hashed, so that a key's popularity is
// independent of its age.
func (s *keyspace) next() uint64 {
	switch s.draw {
	case "zipf":
		return mix(s.zipf.rank(s.rng)) % s.keys
	case "latest":
		// Rank this caller's own inserts first, followed by the preloaded keys. Ignoring other callers' inserts
		// guarantees that the chosen key exists.
		rank := s.zipf.rank(s.rng)
		if rank < s.inserted {
			return s.insertedKeyNumber(s.inserted - 1 - rank)
		}
		return s.keys - 1 - min(rank-s.inserted, s.keys-1)
	case "absent":
		return absentKeys + s.rng.Uint64N(s.keys)
	}
	return s.rng.Uint64N(s.keys)
}

// insert returns the number of a new key.
func (s *keyspace) insert() uint64 {
	s.inserted++
	return s.insertedKeyNumber(s.inserted - 1)
}

func (s *keyspace) insertedKeyNumber(i uint64) uint64 { return s.keys + i*s.callers + s.caller }
