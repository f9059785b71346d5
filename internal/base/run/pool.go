package run

import "sync"

// A Pool hands out a limited number of reusable objects. Unlike a sync.Pool it never frees them, so All can list
// every object, including those in use.
type Pool[T any] struct {
	limit int
	make  func() *T
	mu    struct {
		sync.Mutex
		free []*T
		all  []*T // append-only, so All can return it without copying
	}
}

// NewPool returns a pool that calls make to create up to limit objects.
func NewPool[T any](limit int, make func() *T) *Pool[T] { return &Pool[T]{limit: limit, make: make} }

// Get returns a free object, or nil if the maximum number is in use.
func (p *Pool[T]) Get() *T {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.mu.free); n > 0 {
		c := p.mu.free[n-1]
		p.mu.free = p.mu.free[:n-1]
		return c
	}
	if len(p.mu.all) == p.limit {
		return nil
	}
	c := p.make()
	p.mu.all = append(p.mu.all, c)
	return c
}

// Put returns an object to the pool.
func (p *Pool[T]) Put(c *T) {
	p.mu.Lock()
	p.mu.free = append(p.mu.free, c)
	p.mu.Unlock()
}

// All returns every object that the pool has created, whether or not it is in use.
func (p *Pool[T]) All() []*T {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.all
}
