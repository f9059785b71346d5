package base

import "sync/atomic"

// Bits is a fixed-size bit set whose bits are never cleared. It is safe for concurrent use.
type Bits []atomic.Uint64

// NewBits returns an empty set that can hold the numbers from 0 to maxValue.
func NewBits(maxValue uint64) Bits { return make(Bits, maxValue/64+1) }

// Word returns the word that holds bit i.
func (b Bits) Word(i uint64) *atomic.Uint64 { return &b[i/64] }

// Has reports whether i is in the set.
func (b Bits) Has(i uint64) bool { return b[i/64].Load()&(1<<(i%64)) != 0 }

// Add sets bit i and reports whether it was clear. It does not write to memory if the bit is already set.
func (b Bits) Add(i uint64) bool {
	bit := uint64(1) << (i % 64)
	return !b.Has(i) && b[i/64].Or(bit)&bit == 0
}
