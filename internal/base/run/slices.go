package run

import "sync"

// Slices keeps slices for calls with many keys to use again. Each step of such a call needs a hundred bytes
// or more for each key, and as garbage those would cost more than the reads. The zero Slices is ready.
type Slices[T any] struct{ free sync.Pool }

// Get gives n elements that are zero. They are left to the collector unless Put follows.
func (p *Slices[T]) Get(n int) []T {
	if n == 0 {
		return nil
	}
	if s, ok := p.free.Get().(*[]T); ok && cap(*s) >= n {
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
