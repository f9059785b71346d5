package run

import "sync"

// A SlicePool reuses slices for multi-key calls. Each step of such a call needs 100 bytes or more per key, which
// would otherwise become garbage. The zero value is ready to use.
type SlicePool[T any] struct{ free sync.Pool }

// Get(n) reuses a slice only if its capacity is at most 2*n + maxExtraCapacity. It drops larger slices, so that
// small calls do not keep a large call's memory alive.
const maxExtraCapacity = 256

// Get returns a zeroed slice of length n. Returning it with Put is optional.
func (p *SlicePool[T]) Get(n int) []T {
	if n == 0 {
		return nil
	}
	if s, ok := p.free.Get().(*[]T); ok && n <= cap(*s) && cap(*s) <= 2*n+maxExtraCapacity {
		return (*s)[:n]
	}
	return make([]T, n)
}

// Put returns s to the pool. The elements between its length and its capacity must be zero.
func (p *SlicePool[T]) Put(s []T) {
	if cap(s) > 0 {
		clear(s)
		p.free.Put(new(s))
	}
}
