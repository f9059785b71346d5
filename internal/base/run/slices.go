package run

import "sync"

// Slices is a pool of slices, for calls with many keys. Each step of such a call needs a hundred bytes or more
// for each key, which would otherwise be garbage. The zero Slices is ready.
type Slices[T any] struct{ free sync.Pool }

// maxExtraCapacity is how many more elements than twice those asked for a slice may have. A larger one is dropped, or small
// calls would keep the memory of the largest one alive.
const maxExtraCapacity = 256

// Get gives n elements that are zero. They are left to the collector unless Put follows.
func (p *Slices[T]) Get(n int) []T {
	if n == 0 {
		return nil
	}
	if s, ok := p.free.Get().(*[]T); ok && n <= cap(*s) && cap(*s) <= 2*n+maxExtraCapacity {
		return (*s)[:n]
	}
	return make([]T, n)
}

// Put ends the use of s, whose elements beyond its length must be zero.
func (p *Slices[T]) Put(s []T) {
	if cap(s) > 0 {
		clear(s)
		p.free.Put(new(s))
	}
}
