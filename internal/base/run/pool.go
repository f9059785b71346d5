package run

import "sync"

// A Pool hands out states, at most limit at a time, and keeps them for
// ever, so that those in use can be visited without registering each.
type Pool[T any] struct {
	limit int
	make  func() *T
	mu    struct {
		sync.Mutex
		free []*T
		all  []*T // append-only, so a copy of the header is a snapshot
	}
}

// NewPool returns a pool whose states make makes.
func NewPool[T any](limit int, make func() *T) *Pool[T] { return &Pool[T]{limit: limit, make: make} }

// Get returns a free state, or nil at the limit.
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

// Put takes a state back.
func (p *Pool[T]) Put(c *T) {
	p.mu.Lock()
	p.mu.free = append(p.mu.free, c)
	p.mu.Unlock()
}

// Every gives all states ever made, in use or not.
func (p *Pool[T]) Every() []*T {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.all
}
