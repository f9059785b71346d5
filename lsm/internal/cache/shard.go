package cache

import (
	"bytes"
	"sync"
	"sync/atomic"
	"unsafe"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/vclock"
)

const (
	// generations is the number of write counters per shard. A read's result is cached only if its key's counter
	// did not change during the read. Keys share counters, so a write to one key can needlessly keep another out of
	// the cache.
	generations = 512
	// wordBytes is the size of one slot in a shard's hash index.
	wordBytes = 8
	// ghostBytes is the memory that the S3-FIFO ghost table gets for each index slot.
	ghostBytes = 2
	// segmentBytesPerWord is the memory that a shard budgets for records, per index slot. If the average record is
	// smaller than this, the index fills up first and some memory stays unused.
	segmentBytesPerWord = 80
	// minSegments is the minimum for a working shard: one segment in each queue and one free.
	minSegments = 3
	// The small queue of S3-FIFO, where new records start, has a target size of 1/smallQueueDivisor of the
	// segments.
	smallQueueDivisor = 10
	// Evicting a segment normally keeps its recently read records, and so may free little space. After
	// maxRetainingEvictions evictions for one insert, those records are dropped too.
	maxRetainingEvictions = 3
	// maxTagCollisions limits the number of records with the same hash tag, because a lookup visits them all. Only
	// keys chosen to collide reach the limit.
	maxTagCollisions = 8
	maxRef           = 1<<32 - 1
)

type shard struct {
	counters              [generations]atomic.Uint32
	hits, misses, dropped atomic.Uint64
	// filled is set by the first Fill. Until then the shard is empty, and writers skip the lock.
	filled atomic.Bool

	// Readers hold mu in shared mode and modify only the use counts in the index.
	mu struct {
		sync.RWMutex
		maxIndexBytes int    // limit on len(memory)
		memory        []byte // backs index and ghosts; nil before the first record
		index         index
		ghosts        []uint32
		segments      segmentPool
		small         segmentQueue
		main          segmentQueue
	}
}

func (s *shard) writeCounter(hash uint64) *atomic.Uint32 { return &s.counters[hash%generations] }

// overheadBytesLocked returns the memory that the shard uses apart from its segments.
func (s *shard) overheadBytesLocked() int64 {
	if s.mu.memory == nil {
		return 0
	}
	return int64(unsafe.Sizeof(*s)) + int64(len(s.mu.memory))
}

// find returns the index slot of a key. If the key is absent, it returns the number of other entries with the same
// tag. s.mu must be held at least for reading.
func (s *shard) find(hash, token uint64, key []byte) (i, collisions int, ok bool) {
	x := &s.mu.index
	if x.used == 0 {
		return 0, 0, false
	}
	tag := hashTag(hash)
	for i = x.homeSlot(tag); ; i = x.nextSlot(i) {
		w := atomic.LoadUint64(&x.words[i])
		if w == 0 {
			return 0, collisions, false
		}
		if w>>tagShift == tag {
			if r := decodeRecord(s.mu.segments.bytesAt(recordRef(w))); r.Token == token && bytes.Equal(r.Key, key) {
				return i, 0, true
			}
			collisions++
		}
	}
}

// get returns a copy of the key's record. s.mu must be held at least for reading.
func (s *shard) get(hash, token uint64, key, dst, known []byte) (base.Record, bool) {
	i, _, ok := s.find(hash, token, key)
	if !ok {
		return base.Record{}, false
	}
	w := atomic.LoadUint64(&s.mu.index.words[i])
	s.mu.index.incrementUseCount(i, w)
	r := decodeRecord(s.mu.segments.bytesAt(recordRef(w)))
	r.Key = key
	if len(known) > 0 && bytes.Equal(r.Value, known) {
		r.Value = known
	} else {
		r.Value = append(dst, r.Value...)[len(dst):]
	}
	return r, true
}

// addIfAbsentLocked adds r to the shard. It does nothing if too many entries share r's tag, or if the key is already
// cached and therefore up to date.
func (s *shard) addIfAbsentLocked(hash uint64, r *base.Record) {
	if s.mu.segments.limit == 0 {
		return
	}
	if n := len(s.mu.memory); n < s.mu.maxIndexBytes && s.mu.index.shouldGrow() {
		s.reindexLocked(min(max(2*n, minSegmentBytes), s.mu.maxIndexBytes))
	}
	if _, collisions, held := s.find(hash, r.Token, r.Key); held || collisions >= maxTagCollisions {
		return
	}
	q := &s.mu.small
	if g := s.ghostSlot(hash); *g == fingerprint(hash) {
		*g = 0
		q = &s.mu.main
	}
	s.addLocked(q, hash, 0, r)
}

// updateLocked applies the write r to the cached record for its key. A last-writer-wins record replaces an older
// cached record and is otherwise ignored. A causal record replaces a cached causal record that it supersedes. In
// all other cases the merged result is unknown here, so the entry is removed and the next read refills it.
func (s *shard) updateLocked(hash uint64, r *base.Record) {
	i, _, held := s.find(hash, r.Token, r.Key)
	if !held {
		return
	}
	w := s.mu.index.words[i]
	b := s.mu.segments.bytesAt(recordRef(w))
	switch old := decodeRecord(b); {
	case old.Kind == base.Causal && r.Kind == base.Causal && supersedes(r, &old):
	case old.Kind == base.Causal || r.Kind == base.Causal, r.Max == old.Max && !base.SameContent(r, &old):
		s.mu.index.remove(i)
		return
	case !old.Max.Less(r.Max):
		return
	}
	if recordBytes(r) <= recordAllocatedBytes(b) {
		encodeRecord(b[:recordAllocatedBytes(b)], r)
		return
	}
	s.mu.index.remove(i)
	if recordBytes(r) <= s.mu.segments.size {
		s.addLocked(&s.mu.small, hash, useCount(w), r)
	}
}

// supersedes reports whether the causal record r already includes all of old, so that r can replace it in the
// cache. This keeps counters and sets cached across their read-modify-write updates.
func supersedes(r, old *base.Record) bool {
	joined, err := vclock.JoinEncoded(r.Value, old.Value)
	return err == nil && bytes.Equal(joined, r.Value)
}

// addLocked appends r to q, evicting other records as needed. r must fit in a segment.
func (s *shard) addLocked(q *segmentQueue, hash, uses uint64, r *base.Record) {
	drained := 0
	for ; s.mu.index.isFull(); drained++ {
		s.evictSegmentLocked(drained >= maxRetainingEvictions)
	}
	n := (recordBytes(r) + recordAlign - 1) &^ (recordAlign - 1)
	b, at := s.mu.segments.allocInQueue(q, n)
	for packed := 0; b == nil; {
		if packed < maxRetainingEvictions && s.shouldCompactBeforeGrowingLocked() {
			s.compactOldestSegmentLocked()
			packed++
		} else if s.mu.segments.available() > 1 {
			q.order = append(q.order, s.mu.segments.take())
		} else {
			s.evictSegmentLocked(drained >= maxRetainingEvictions)
			drained++
		}
		b, at = s.mu.segments.allocInQueue(q, n)
	}
	encodeRecord(b, r)
	s.mu.index.add(makeIndexWord(hashTag(hash), uses, at))
}

// shouldCompactBeforeGrowingLocked reports whether the shard should reclaim the space of removed records instead of
// allocating another segment. That is worthwhile when most of its records have been removed, for example because
// sessions have expired.
func (s *shard) shouldCompactBeforeGrowingLocked() bool {
	g := &s.mu.segments
	return len(g.free) == 0 && g.available() > 1 && len(s.mu.small.order) > 1 && g.records > 2*s.mu.index.used
}

// compactOldestSegmentLocked frees the oldest segment of the small queue by moving its live records to the end of
// that queue.
func (s *shard) compactOldestSegmentLocked() {
	x := &s.mu.index
	number := s.mu.small.pop()
	s.forEachLiveRecordLocked(number, func(i int, hash uint64, b []byte) {
		x.words[i] = makeIndexWord(hashTag(hash), useCount(x.words[i]), s.requeueLocked(&s.mu.small, b))
	})
	s.mu.segments.put(number)
	// Moving the records may have taken a new segment. If the shard also kept the old one, it would grow each time
	// it moved a long-lived record, until the cache reached its capacity.
	s.mu.segments.shrink()
}

// forEachLiveRecordLocked calls visit for each record of a segment that is still in the index, passing its index
// slot as i.
func (s *shard) forEachLiveRecordLocked(number int, visit func(i int, hash uint64, b []byte)) {
	g := s.mu.segments.all[number]
	for off := 0; off < g.used; {
		b := g.b[off : off+recordAllocatedBytes(g.b[off:])]
		hash := base.MixToken(tokenOf(b))
		if i, live := s.mu.index.findRef(hashTag(hash), recordRef((number*s.mu.segments.size+off)/recordAlign+1)); live {
			visit(i, hash, b)
		}
		off += len(b)
	}
}

// evictSegmentLocked frees the oldest segment of one of the two S3-FIFO queues. It picks the small queue if that
// has more than its share of the segments, or if the main queue is empty. The segment's recently read records move
// to the main queue, unless evictAll is set. At least one queue must be non-empty.
func (s *shard) evictSegmentLocked(evictAll bool) {
	x := &s.mu.index
	g := &s.mu.segments
	q := &s.mu.main
	small := false
	if len(q.order) == 0 || len(s.mu.small.order) > g.limit/smallQueueDivisor {
		q = &s.mu.small
		small = true
	}
	number := q.pop()
	s.forEachLiveRecordLocked(number, func(i int, hash uint64, b []byte) {
		uses := useCount(x.words[i])
		switch {
		case evictAll, uses == 0:
			x.remove(i)
			if small {
				*s.ghostSlot(hash) = fingerprint(hash)
			}
			return
		case small:
			uses = 0
		default:
			uses--
		}
		x.words[i] = makeIndexWord(hashTag(hash), uses, s.requeueLocked(&s.mu.main, b))
	})
	g.put(number)
}

// requeueLocked copies a record from a segment being evicted to the end of q. It cannot run out of space: the shard
// always keeps one segment in reserve, which is enough for all records of the evicted segment.
func (s *shard) requeueLocked(q *segmentQueue, b []byte) recordRef {
	to, at := s.mu.segments.allocInQueue(q, len(b))
	if to == nil {
		q.order = append(q.order, s.mu.segments.take())
		to, at = s.mu.segments.allocInQueue(q, len(b))
	}
	copy(to, b)
	return at
}

// ghostSlot returns the slot for hash in the S3-FIFO ghost table.
func (s *shard) ghostSlot(hash uint64) *uint32 {
	return &s.mu.ghosts[hashTag(hash)*uint64(len(s.mu.ghosts))>>tagBits]
}

func fingerprint(hash uint64) uint32 { return uint32(hash) | 1 }

// evictTokenLocked removes the records of all keys with the token.
func (s *shard) evictTokenLocked(hash, token uint64) {
	x := &s.mu.index
	if x.used == 0 {
		return
	}
	tag := hashTag(hash)
	for i := x.homeSlot(tag); x.words[i] != 0; {
		if w := x.words[i]; w>>tagShift == tag && tokenOf(s.mu.segments.bytesAt(recordRef(w))) == token {
			x.remove(i) // Another entry may have moved to i, so do not advance.
		} else {
			i = x.nextSlot(i)
		}
	}
}

// evictSpansLocked removes the matching records whose tokens are in spans, from one part of the index. That part
// includes all entries with hash tags in [lo, hi], and possibly some of their neighbours.
func (s *shard) evictSpansLocked(spans base.Spans, matches func(base.Record) bool, lo, hi uint64) {
	x := &s.mu.index
	if x.used == 0 {
		return
	}
	isStale := func(b []byte) bool { return spans.Contains(tokenOf(b)) && matches(decodeRecord(b)) }
	i := x.homeSlot(lo)
	for left := x.homeSlot(hi) - i; left > 0 || x.words[i] != 0; {
		if w := x.words[i]; w != 0 && isStale(s.mu.segments.bytesAt(recordRef(w))) {
			x.remove(i) // Another entry may have moved to i, so do not advance.
		} else {
			i = x.nextSlot(i)
			left--
		}
	}
}

// resizeLocked sets the shard's limits for its index and its segments, evicting records as needed. Additional
// memory is allocated only as records arrive.
func (s *shard) resizeLocked(indexBytes, maxSegments int) {
	x := &s.mu.index
	g := &s.mu.segments
	words := indexSlotsThatFit(indexBytes)
	s.mu.maxIndexBytes = indexBytes
	g.limit = maxSegments
	if maxSegments == 0 {
		// Everything is evicted, so there is no need to look up each record.
		g.free = append(g.free, append(s.mu.small.order, s.mu.main.order...)...)
		s.mu.small = segmentQueue{}
		s.mu.main = segmentQueue{}
		*x = index{}
		g.records = 0
	}
	for n := len(s.mu.small.order) + len(s.mu.main.order); n > max(maxSegments-1, 0) || x.used > words-words/8; n-- {
		s.evictSegmentLocked(true)
	}
	g.trim()
	if indexBytes < len(s.mu.memory) {
		s.reindexLocked(indexBytes)
	}
}

// reindexLocked rehashes the index into a new allocation of the given size and clears the ghost table.
func (s *shard) reindexLocked(indexBytes int) {
	x := &s.mu.index
	words := indexSlotsThatFit(indexBytes)
	old := s.mu.memory
	oldWords := x.words
	s.mu.memory = offheap.Alloc(indexBytes)
	offheap.Prefault(s.mu.memory)
	*x = index{words: unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(s.mu.memory))), words)}
	s.mu.ghosts = nil
	if words > 0 {
		ghosts := s.mu.memory[words*wordBytes:]
		s.mu.ghosts = unsafe.Slice((*uint32)(unsafe.Pointer(unsafe.SliceData(ghosts))), len(ghosts)/4)
	}
	for _, w := range oldWords {
		if w != 0 {
			x.add(w)
		}
	}
	offheap.Free(old)
}

// splitShardBudget divides a shard's memory budget. It returns the bytes for the index and ghost table, and the
// number of segments. Both are 0 if fewer than minSegments would fit.
func splitShardBudget(bytes, segmentBytes int) (indexBytes, maxSegments int) {
	const each = wordBytes + ghostBytes
	bytes -= int(unsafe.Sizeof(shard{}))
	indexBytes = max(int(int64(bytes)*each/(each+segmentBytesPerWord))&^(minSegmentBytes-1), minSegmentBytes)
	maxSegments = int(min(int64((bytes-indexBytes)/segmentBytes), maxRef/int64(segmentBytes/recordAlign)))
	if maxSegments < minSegments {
		return 0, 0
	}
	return indexBytes, maxSegments
}

// indexSlotsThatFit returns how many index slots, with their share of the ghost table, fit into the given number of
// bytes.
func indexSlotsThatFit(indexBytes int) int { return indexBytes / (wordBytes + ghostBytes) &^ 1 }
