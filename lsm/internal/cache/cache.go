package cache

import (
	"math/bits"
	"sync/atomic"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

// A Cache is a sharded record cache. All methods except Close are safe for concurrent use. A nil *Cache is valid
// and always empty.
type Cache struct {
	shards       []shard
	shift        uint
	segmentBytes int
	capacity     atomic.Int64
	// fillSuspensions counts the SuspendFills calls that have no matching ResumeFills yet.
	fillSuspensions atomic.Int32
	// changes counts the calls of SuspendFills and ResumeFills. Fill rejects the result of a read during which the
	// count changed.
	changes   atomic.Uint32
	allocator segmentAllocator
}

const (
	maxShards = 64
	// minShardBytes is the minimum size of a shard in a cache with more than one.
	minShardBytes = 256 << 10
	// maxSegmentBytes limits the size of a segment, and therefore of a cached record.
	maxSegmentBytes = 64 << 10
	minSegmentBytes = 4 << 10 // a page
	// minSegmentsForSizing is the number of segments that New aims to fit into a shard when it chooses the segment
	// size.
	minSegmentsForSizing = 16
)

// New returns a cache that uses at most capacity bytes, including overhead. The initial capacity fixes the number
// of shards and the segment size, which is also the maximum record size. A segment is a sixteenth of a shard,
// between 4 KiB and 64 KiB.
func New(capacity int64) *Cache {
	n := 1
	for n < maxShards && capacity/int64(2*n) >= minShardBytes {
		n *= 2
	}
	segment := capacity / int64(n) / minSegmentsForSizing &^ (minSegmentBytes - 1)
	c := &Cache{
		shards: make([]shard, n), shift: uint(64 - bits.TrailingZeros(uint(n))),
		segmentBytes: int(min(max(segment, minSegmentBytes), maxSegmentBytes)),
	}
	c.allocator.size = c.segmentBytes
	for i := range c.shards {
		c.shards[i].mu.segments = segmentPool{size: c.segmentBytes, allocator: &c.allocator}
	}
	c.SetCapacity(capacity)
	return c
}

// UseIdleMemoryOf makes the cache take idle memory from p before it allocates more. It must be called before the
// first Fill.
func (c *Cache) UseIdleMemoryOf(p *offheap.Pool) { c.allocator.pool = p }

func (c *Cache) shard(hash uint64) *shard { return &c.shards[hash>>c.shift] }

// SetCapacity changes the memory limit and evicts records as needed before returning. While the capacity is too
// small for a few segments per shard, the cache stays empty.
func (c *Cache) SetCapacity(capacity int64) {
	if c == nil {
		return
	}
	c.capacity.Store(capacity)
	memory, limit := splitShardBudget(int(max(capacity, 0)/int64(len(c.shards))), c.segmentBytes)
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		s.resizeLocked(memory, limit)
		s.mu.Unlock()
	}
	c.allocator.setLimit(limit * len(c.shards))
}

// Capacity returns the current memory limit in bytes.
func (c *Cache) Capacity() int64 {
	if c == nil {
		return 0
	}
	return c.capacity.Load()
}

// CanHold reports whether the cache could hold the given number of records, whose keys and values total the given
// number of bytes.
func (c *Cache) CanHold(records, bytes uint64) bool {
	need := max(bytes+records*(headerBytes+recordAlign), records*segmentBytesPerWord)
	// Add a quarter for the index and the unused ends of segments.
	return int64(need+need/4) < c.Capacity()
}

// IsTooLarge reports whether r exceeds the size of the largest record that the cache holds.
func (c *Cache) IsTooLarge(r *base.Record) bool { return c != nil && recordBytes(r) > c.segmentBytes }

// Close frees the cache's memory. No other call may run during or after it.
func (c *Cache) Close() { c.SetCapacity(0) }

// Get returns the cached record for a key. The record's Value is appended to dst, and its Key aliases the argument.
func (c *Cache) Get(token uint64, key, dst []byte) (base.Record, bool) {
	return c.GetWithoutCopyIfEqual(token, key, dst, nil)
}

// GetWithoutCopyIfEqual is like Get, but avoids a copy if the cached value equals knownValue. The record's Value then
// aliases knownValue.
func (c *Cache) GetWithoutCopyIfEqual(token uint64, key, dst, knownValue []byte) (base.Record, bool) {
	if c == nil {
		return base.Record{}, false
	}
	hash := base.MixToken(token)
	s := c.shard(hash)
	s.mu.RLock()
	r, ok := s.get(hash, token, key, dst, knownValue)
	s.mu.RUnlock()
	if ok {
		s.hits.Add(1)
	} else {
		s.misses.Add(1)
	}
	return r, ok
}

// Update notifies the cache of a newly visible write. It updates or removes the cached record for r's key. It does
// not retain r.
func (c *Cache) Update(r *base.Record) {
	if c == nil {
		return
	}
	hash := base.MixToken(r.Token)
	s := c.shard(hash)
	// Count this write before looking for the cached record, so that a concurrent reader cannot leave the old value
	// in the cache. The reader's Fill either sees the changed counter and caches nothing, or adds its record in
	// time for the update below.
	s.writeCounter(hash).Add(1)
	if !s.filled.Load() {
		return
	}
	s.mu.Lock()
	s.updateLocked(hash, r)
	s.mu.Unlock()
}

// A FillTicket records the cache's counters at the start of a read, so that Fill can detect concurrent changes.
type FillTicket struct{ generation, changes uint32 }

// BeginRead returns the ticket to pass to Fill for a read of token that starts now.
func (c *Cache) BeginRead(token uint64) FillTicket {
	if c == nil {
		return FillTicket{}
	}
	hash := base.MixToken(token)
	return FillTicket{changes: c.changes.Load(), generation: c.shard(hash).writeCounter(hash).Load()}
}

// Fill caches a copy of r, the result of a read, unless it may have become stale since the ticket was issued. See
// the package comment.
func (c *Cache) Fill(t FillTicket, r *base.Record) {
	if c == nil || c.IsTooLarge(r) {
		return
	}
	hash := base.MixToken(r.Token)
	s := c.shard(hash)
	s.mu.Lock()
	if !s.filled.Load() {
		// Mark the shard as non-empty before checking for concurrent writes, because Update skips an empty shard.
		// In the other order, a write could arrive between the check and the mark, and the stale record would stay
		// cached.
		s.filled.Store(true)
	}
	fresh := c.fillSuspensions.Load() == 0 && c.changes.Load() == t.changes && s.writeCounter(hash).Load() == t.generation
	if fresh {
		s.addIfAbsentLocked(hash, r)
	}
	s.mu.Unlock()
	if !fresh {
		s.dropped.Add(1)
	}
	c.allocator.refill()
}

// SuspendFills makes Fill drop the result of every read that starts before the matching ResumeFills. Calls may
// overlap.
func (c *Cache) SuspendFills() {
	if c != nil {
		c.fillSuspensions.Add(1)
		c.changes.Add(1)
	}
}

// ResumeFills undoes one call to SuspendFills.
func (c *Cache) ResumeFills() {
	if c != nil {
		c.changes.Add(1)
		c.fillSuspensions.Add(-1)
	}
}

// EvictToken removes all cached records with the given token. The caller must have called SuspendFills.
func (c *Cache) EvictToken(token uint64) {
	if c == nil {
		return
	}
	hash := base.MixToken(token)
	s := c.shard(hash)
	s.mu.Lock()
	s.evictTokenLocked(hash, token)
	s.mu.Unlock()
}

// EvictSpans scans a shard's index in steps, and unlocks the shard between them. tagsPerLockHold is the width of
// the range of hash values (tags) that one step covers.
const tagsPerLockHold = 1 << tagBits / 64

// EvictSpans removes all cached records with tokens in spans by scanning the whole cache. The caller must have called
// SuspendFills.
//
// It locks each shard for only a small step at a time, so that writers are not blocked for long. A step covers a range
// of hash values rather than of index slots. Otherwise an entry could escape the scan by moving to another slot between
// steps.
func (c *Cache) EvictSpans(spans base.Spans) {
	c.EvictMatching(spans, func(base.Record) bool { return true })
}

// EvictMatching is like EvictSpans, but removes only the records that match. The callback runs under a shard's lock,
// and must not retain the record.
func (c *Cache) EvictMatching(spans base.Spans, matches func(base.Record) bool) {
	if c == nil {
		return
	}
	for lo := uint64(0); lo < 1<<tagBits; lo += tagsPerLockHold {
		for i := range c.shards {
			s := &c.shards[i]
			s.mu.Lock()
			s.evictSpansLocked(spans, matches, lo, lo+tagsPerLockHold-1)
			s.mu.Unlock()
		}
	}
}

// Stats holds the cache's cumulative counters and current size.
type Stats struct {
	Hits, Misses uint64
	Dropped      uint64 // fills rejected as possibly stale
	Records      int
	Bytes        int64 // total memory including free segments, at most the capacity
}

// Stats returns a snapshot of the cache's statistics.
func (c *Cache) Stats() Stats {
	var t Stats
	if c == nil {
		return t
	}
	for i := range c.shards {
		s := &c.shards[i]
		t.Hits += s.hits.Load()
		t.Misses += s.misses.Load()
		t.Dropped += s.dropped.Load()
		s.mu.RLock()
		t.Records += s.mu.index.used
		t.Bytes += s.overheadBytesLocked()
		s.mu.RUnlock()
	}
	t.Bytes += c.allocator.bytes()
	return t
}

// PrefetchSlot issues CPU prefetches for the token's generation counter and index slot.
func (c *Cache) PrefetchSlot(token uint64) {
	if c == nil {
		return
	}
	hash := base.MixToken(token)
	s := c.shard(hash)
	prefetch.ForRead(s.writeCounter(hash))
	if !s.filled.Load() || !s.mu.TryRLock() {
		return
	}
	if x := &s.mu.index; x.used > 0 {
		prefetch.ForRead(&x.words[x.homeSlot(hashTag(hash))])
	}
	s.mu.RUnlock()
}

// PrefetchRecord issues a CPU prefetch for the token's cached record. It reads the index, so call PrefetchSlot
// first.
func (c *Cache) PrefetchRecord(token uint64) {
	if c == nil {
		return
	}
	hash := base.MixToken(token)
	s := c.shard(hash)
	if !s.filled.Load() || !s.mu.TryRLock() {
		return
	}
	defer s.mu.RUnlock()
	x := &s.mu.index
	for i := x.homeSlot(hashTag(hash)); x.used > 0; i = x.nextSlot(i) {
		switch w := atomic.LoadUint64(&x.words[i]); {
		case w == 0:
			return
		case w>>tagShift == hashTag(hash):
			prefetch.FirstCacheLines(s.mu.segments.bytesAt(recordRef(w)))
			return
		}
	}
}
