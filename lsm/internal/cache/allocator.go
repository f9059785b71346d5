package cache

import (
	"slices"
	"sync"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/offheap"
)

// minHugePageCacheBytes is the smallest cache size that allocates its memory in huge pages.
const minHugePageCacheBytes = 32 * offheap.HugeBytes

// A segmentAllocator provides segment memory for all shards. It is shared because a separate huge page for each of
// 64 shards would take 128 MiB, even in a nearly empty cache.
type segmentAllocator struct {
	size        int           // bytes per segment
	pool        *offheap.Pool // optional source of idle memory, tried before allocating
	needsRefill atomic.Bool

	mu struct {
		sync.Mutex     // acquired after a shard's lock
		limit      int // maximum number of segments in all shards
		parts      int // total number of segments in all chunks
		free       []segmentMemory
	}
}

// A memoryChunk is one off-heap allocation, divided into segment-sized parts.
type memoryChunk struct {
	memory []byte // nil once freed
	taken  int    // number of segments in use
}

// A segmentMemory is the piece of a chunk that backs one segment.
type segmentMemory struct {
	b         []byte
	chunk     *memoryChunk
	discarded bool // set if the memory is free and its pages were returned to the OS
}

// take returns uninitialized memory for one segment.
func (s *segmentAllocator) take() segmentMemory {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.free) == 0 {
		s.growLocked(max(s.segmentsInNextChunkLocked(), 1))
	}
	n := len(s.mu.free) - 1
	p := s.mu.free[n]
	s.mu.free = slices.Delete(s.mu.free, n, n+1)
	p.discarded = false
	p.chunk.taken++
	if n > 0 && n == s.segmentsInNextChunkLocked()-1 {
		s.needsRefill.Store(true)
	}
	return p
}

// refill allocates another chunk of memory in advance if few free segments remain. The caller must not hold a shard
// lock: faulting in a huge page can take milliseconds, and readers would pile up on that shard.
func (s *segmentAllocator) refill() {
	if !s.needsRefill.Load() || !s.needsRefill.Swap(false) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.segmentsInNextChunkLocked(); n > 0 {
		s.growLocked(n)
	}
}

// segmentsInNextChunkLocked returns how many segments the next allocation should hold. The result is zero or
// negative if the cache is at its capacity.
func (s *segmentAllocator) segmentsInNextChunkLocked() int {
	n := 1
	if s.mu.limit >= minHugePageCacheBytes/s.size {
		n = offheap.HugeBytes / s.size
	}
	return min(n, s.mu.limit-s.mu.parts)
}

// growLocked allocates a chunk of memory for n segments. It releases s.mu while it allocates.
func (s *segmentAllocator) growLocked(n int) {
	s.mu.parts += n
	s.mu.Unlock()
	c := &memoryChunk{memory: s.pool.DetachIdleBuffer(n * s.size)}
	if c.memory == nil {
		c.memory = offheap.Alloc(n * s.size)
		offheap.Prefault(c.memory)
	}
	s.mu.Lock()
	for b := range slices.Chunk(c.memory, s.size) {
		s.mu.free = append(s.mu.free, segmentMemory{b: b, chunk: c})
	}
}

// put returns p to the free list.
func (s *segmentAllocator) put(p segmentMemory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.chunk.taken--
	s.mu.free = append(s.mu.free, p)
}

// bytes returns the memory of all segments, whether in use or free. Segments above the limit do not count, because
// setLimit has returned their pages to the OS.
func (s *segmentAllocator) bytes() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int64(min(s.mu.parts, s.mu.limit)) * int64(s.size)
}

// setLimit sets the maximum number of segments in all shards and returns free memory above it to the OS. It frees
// whole chunks first, because discarding part of a chunk splits its huge page.
func (s *segmentAllocator) setLimit(limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.limit = limit
	s.mu.free = slices.DeleteFunc(s.mu.free, func(p segmentMemory) bool {
		c := p.chunk
		if c.taken == 0 && s.mu.parts > limit {
			s.mu.parts -= len(c.memory) / s.size
			offheap.Free(c.memory)
			c.memory = nil
		}
		return c.memory == nil
	})
	for i := range min(s.mu.parts-limit, len(s.mu.free)) {
		// Discard from the front of the free list, which is reused last.
		if p := &s.mu.free[i]; !p.discarded {
			offheap.Discard(p.b)
			p.discarded = true
		}
	}
}
