package ring

import (
	"iter"
	"math/bits"
	"slices"
)

// A Set is a set of partitions: partition p is bit p%8 of byte p/8, as in messages
// between nodes. The nil Set is empty.
type Set []byte

// NewSet returns a set of the given partitions that is large enough to hold any partition of r.
func (r *Ring) NewSet(partitions ...uint32) Set {
	s := make(Set, (r.Partitions()+7)/8)
	for _, p := range partitions {
		s.Add(int(p))
	}
	return s
}

// Select returns the partitions of r for which keep is true.
func (r *Ring) Select(keep func(p int) bool) Set {
	s := r.NewSet()
	for p := range r.Partitions() {
		if keep(p) {
			s.Add(p)
		}
	}
	return s
}

// Add adds p to s. It must be a partition of the ring that created s.
func (s Set) Add(p int) { s[p/8] |= 1 << (p % 8) }

// Has reports whether p is in s.
func (s Set) Has(p int) bool { return p >= 0 && p/8 < len(s) && s[p/8]>>(p%8)&1 == 1 }

// Len returns the number of partitions in s.
func (s Set) Len() (n int) {
	for _, b := range s {
		n += bits.OnesCount8(b)
	}
	return n
}

// All returns an iterator over the partitions in ascending order.
func (s Set) All() iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, b := range s {
			for ; b != 0; b &= b - 1 {
				if !yield(8*i + bits.TrailingZeros8(b)) {
					return
				}
			}
		}
	}
}

// List returns the partitions in ascending order.
func (s Set) List() (list []uint32) {
	for p := range s.All() {
		list = append(list, uint32(p))
	}
	return list
}

// Without returns a new set of the partitions of s that are not in t.
func (s Set) Without(t Set) Set {
	s = slices.Clone(s)
	for i := range min(len(s), len(t)) {
		s[i] &^= t[i]
	}
	return s
}

// Intersect returns a new set of the partitions of s that are also in t.
func (s Set) Intersect(t Set) Set { return s.Without(s.Without(t)) }

// Union returns a new set of the partitions that are in s or in t.
func (s Set) Union(t Set) Set {
	if len(s) < len(t) {
		s, t = t, s
	}
	s = slices.Clone(s)
	for i := range t {
		s[i] |= t[i]
	}
	return s
}

// Overlaps reports whether s and t have a partition in common.
func (s Set) Overlaps(t Set) bool {
	for i := range min(len(s), len(t)) {
		if s[i]&t[i] != 0 {
			return true
		}
	}
	return false
}
