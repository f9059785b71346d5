package base

import "sync/atomic"

// Bits is a set of small numbers that only grows, for any goroutine.
type Bits []atomic.Uint64

// NewBits makes an empty set for the numbers from 0 to most.
func NewBits(maxValue uint64) Bits { return make(Bits, maxValue/64+1) }

// Word is where i is kept.
func (b Bits) Word(i uint64) *atomic.Uint64 { return &b[i/64] }

// Has reports whether i is in the set.
func (b Bits) Has(i uint64) bool { return b[i/64].Load()&(1<<(i%64)) != 0 }

// Add adds i and reports whether it is new. If it is not, nothing is written.
func (b Bits) Add(i uint64) bool {
	bit := uint64(1) << (i % 64)
	return !b.Has(i) && b[i/64].Or(bit)&bit == 0
}
