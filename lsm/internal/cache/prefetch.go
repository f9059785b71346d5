package cache

import (
	"sync/atomic"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
)

// PrefetchSlot asks the processor for what Get and Update of a token look at first.
func (c *Cache) PrefetchSlot(token uint64) {
	if c == nil {
		return
	}
	hash := base.Mix(token)
	s := c.shard(hash)
	prefetch.Word(s.generation(hash))
	if !s.filled.Load() || !s.mu.TryRLock() {
		return
	}
	if x := &s.mu.index; x.used > 0 {
		prefetch.Word(&x.words[x.home(tag(hash))])
	}
	s.mu.RUnlock()
}

// PrefetchRecord waits for that, and asks for the copy.
func (c *Cache) PrefetchRecord(token uint64) {
	if c == nil {
		return
	}
	hash := base.Mix(token)
	s := c.shard(hash)
	if !s.filled.Load() || !s.mu.TryRLock() {
		return
	}
	defer s.mu.RUnlock()
	x := &s.mu.index
	for i := x.home(tag(hash)); x.used > 0; i = x.after(i) {
		switch w := atomic.LoadUint64(&x.words[i]); {
		case w == 0:
			return
		case w>>tagShift == tag(hash):
			prefetch.Head(s.mu.segments.at(ref(w)))
			return
		}
	}
}
