package cache

import (
	"slices"
	"sync"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/offheap"
)

// minHugePageCacheBytes is the size from which a cache takes its memory in huge pages.
const minHugePageCacheBytes = 32 * offheap.HugeBytes

// A segmentAllocator has the memory for the segments of all shards. With huge pages of its own in
// each shard, a few hundred records would make 128 MiB resident.
type segmentAllocator struct {
	size        int           // of a segment
	pool        *offheap.Pool // whose idle memory is taken before fresh memory; may be nil
	needsRefill atomic.Bool   // stock has something to do

	mu struct {
		sync.Mutex     // comes after a shard's
		limit      int // of the segments of all shards
		parts      int // in all chunks
		free       []part
	}
}

// A chunk is one allocation.
type chunk struct {
	memory []byte // nil: freed
	taken  int    // parts
}

// A part of a chunk is the memory of one segment.
type part struct {
	b         []byte
	chunk     *chunk
	discarded bool // it is free, and not resident
}

// take gives a part, with any content.
func (s *segmentAllocator) take() part {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.free) == 0 {
		s.growLocked(max(s.nextChunkPartsLocked(), 1))
	}
	n := len(s.mu.free) - 1
	p := s.mu.free[n]
	s.mu.free = slices.Delete(s.mu.free, n, n+1)
	p.discarded = false
	p.chunk.taken++
	if n > 0 && n == s.nextChunkPartsLocked()-1 {
		s.needsRefill.Store(true)
	}
	return p
}

// refill adds a chunk if the last one was begun. Its caller holds no shard: a huge page
// may take milliseconds to come, and every reader would soon wait for that shard.
func (s *segmentAllocator) refill() {
	if !s.needsRefill.Load() || !s.needsRefill.Swap(false) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.nextChunkPartsLocked(); n > 0 {
		s.growLocked(n)
	}
}

// nextChunkPartsLocked is how many parts the next chunk has: none, or less, at the limit.
func (s *segmentAllocator) nextChunkPartsLocked() int {
	n := 1
	if s.mu.limit >= minHugePageCacheBytes/s.size {
		n = offheap.HugeBytes / s.size
	}
	return min(n, s.mu.limit-s.mu.parts)
}

// growLocked adds a chunk of n parts. It gives up the lock meanwhile.
func (s *segmentAllocator) growLocked(n int) {
	s.mu.parts += n
	s.mu.Unlock()
	c := &chunk{memory: s.pool.Cede(n * s.size)}
	if c.memory == nil {
		c.memory = offheap.Alloc(n * s.size)
		offheap.Populate(c.memory)
	}
	s.mu.Lock()
	for b := range slices.Chunk(c.memory, s.size) {
		s.mu.free = append(s.mu.free, part{b: b, chunk: c})
	}
}

// put takes a part back.
func (s *segmentAllocator) put(p part) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.chunk.taken--
	s.mu.free = append(s.mu.free, p)
}

// setLimit says how many segments all shards may hold. Beyond that, what is free goes back
// to the system. Whole chunks go first: a part of one costs the huge page that it is in.
func (s *segmentAllocator) setLimit(limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.limit = limit
	s.mu.free = slices.DeleteFunc(s.mu.free, func(p part) bool {
		c := p.chunk
		if c.taken == 0 && s.mu.parts > limit {
			s.mu.parts -= len(c.memory) / s.size
			offheap.Free(c.memory)
			c.memory = nil
		}
		return c.memory == nil
	})
	for i := range min(s.mu.parts-limit, len(s.mu.free)) { // these are taken last
		if p := &s.mu.free[i]; !p.discarded {
			offheap.Discard(p.b)
			p.discarded = true
		}
	}
}
