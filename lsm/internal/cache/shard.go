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
	// generations is how many counters of updates a shard has. A fill is dropped
	// in vain when one of the other tokens of its counter is written meanwhile.
	generations = 512
	// For each indexed word of 8 bytes there are this many bytes of segments, and
	// of ghosts: records that are smaller on average leave segments unused.
	wordBytes, ghostBytes, segmentBytesPerWord = 8, 2, 80
	// minSegments is what a shard needs: one in each queue, and a free one.
	minSegments = 3
	// smallQueueDivisor is the part of the segments that small is cut down to.
	smallQueueDivisor = 10
	// maxRetainingEvictions is how many segments in a row one call drains without a gain before
	// it drops records that were used.
	maxRetainingEvictions = 3
	// maxTagCollisions is how many records there may be with one tag. With tokens that are hashes
	// more of them mean that keys were chosen to collide: a search would visit them all.
	maxTagCollisions = 8
	maxRef           = 1<<32 - 1
)

type shard struct {
	counters              [generations]atomic.Uint32
	hits, misses, dropped atomic.Uint64
	// filled says that there may be a copy: without one, writers need no lock.
	filled atomic.Bool

	// Readers share the lock; they change the uses in the index and nothing else.
	mu struct {
		sync.RWMutex
		maxIndexBytes int    // bytes to which memory may grow
		memory        []byte // of index and ghosts; nil before the first record
		index         index
		ghosts        []uint32
		segments      segmentPool
		small         queue
		main          queue
	}
}

func (s *shard) generation(hash uint64) *atomic.Uint32 { return &s.counters[hash%generations] }

func (s *shard) bytesLocked() int64 {
	if s.mu.memory == nil {
		return 0
	}
	return int64(unsafe.Sizeof(*s)) + int64(len(s.mu.memory)) + int64(s.mu.segments.held*s.mu.segments.size)
}

// find gives the index's word for a key, or else how many other words have its tag. The
// lock is held, perhaps shared.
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

// get copies the record of a key. The lock is held, perhaps shared.
func (s *shard) get(hash, token uint64, key, dst, known []byte) (base.Record, bool) {
	i, _, ok := s.find(hash, token, key)
	if !ok {
		return base.Record{}, false
	}
	w := atomic.LoadUint64(&s.mu.index.words[i])
	s.mu.index.noteUse(i, w)
	r := decodeRecord(s.mu.segments.bytesAt(recordRef(w)))
	r.Key = key
	if len(known) > 0 && bytes.Equal(r.Value, known) {
		r.Value = known
	} else {
		r.Value = append(dst, r.Value...)[len(dst):]
	}
	return r, true
}

// fillLocked adds a record unless its key is there, which it then is as new, or too many
// are with its tag.
func (s *shard) fillLocked(hash uint64, r *base.Record) {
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

// updateLocked brings the copy of r's key up to date. A plain record above the
// copy's dot takes its place; one below is in the copy already. A causal record takes
// the place of a causal copy that it supersedes. Of anything else the join is not known
// here: the next read makes a new copy.
func (s *shard) updateLocked(hash uint64, r *base.Record) {
	i, _, held := s.find(hash, r.Token, r.Key)
	if !held {
		return
	}
	w := s.mu.index.words[i]
	b := s.mu.segments.bytesAt(recordRef(w))
	switch old := decodeRecord(b); {
	case old.Kind == base.Causal && r.Kind == base.Causal && supersedes(r, &old):
	case old.Kind == base.Causal || r.Kind == base.Causal, r.Max == old.Max && !sameContent(r, &old):
		s.mu.index.remove(i)
		return
	case !old.Max.Less(r.Max):
		return
	}
	if recordBytes(r) <= allocatedBytes(b) {
		encodeRecord(b[:allocatedBytes(b)], r)
		return
	}
	s.mu.index.remove(i)
	if recordBytes(r) <= s.mu.segments.size {
		s.addLocked(&s.mu.small, hash, useCount(w), r)
	}
}

// supersedes reports whether the causal record r is its own join with old. Each change of a counter or a set
// makes such a record, and the next change reads it.
func supersedes(r, old *base.Record) bool {
	joined, err := vclock.JoinEncoded(r.Value, old.Value)
	return err == nil && bytes.Equal(joined, r.Value)
}

func sameContent(a, b *base.Record) bool {
	return a.Kind == b.Kind && a.Deadline == b.Deadline && bytes.Equal(a.Value, b.Value)
}

// addLocked appends a record, which fits into a segment, to a queue.
func (s *shard) addLocked(q *queue, hash, uses uint64, r *base.Record) {
	drained := 0
	for ; s.mu.index.isFull(); drained++ {
		s.evictSegmentLocked(drained >= maxRetainingEvictions)
	}
	n := (recordBytes(r) + recordAlign - 1) &^ (recordAlign - 1)
	b, at := s.mu.segments.allocInQueue(q, n)
	for packed := 0; b == nil; {
		if packed < maxRetainingEvictions && s.isSparseLocked() {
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

// isSparseLocked reports whether the shard would take fresh memory although most of its records were removed, as
// those of expired sessions are.
func (s *shard) isSparseLocked() bool {
	g := &s.mu.segments
	return len(g.free) == 0 && g.available() > 1 && len(s.mu.small.order) > 1 && g.records > 2*s.mu.index.used
}

// compactOldestSegmentLocked frees the oldest segment of small, and evicts nothing.
func (s *shard) compactOldestSegmentLocked() {
	x, number := &s.mu.index, s.mu.small.pop()
	s.eachLiveLocked(number, func(i int, hash uint64, b []byte) {
		x.words[i] = makeIndexWord(hashTag(hash), useCount(x.words[i]), s.requeueLocked(&s.mu.small, b))
	})
	s.mu.segments.put(number)
}

// eachLiveLocked visits those records of a segment that are in the index, where they have the word i.
func (s *shard) eachLiveLocked(number int, visit func(i int, hash uint64, b []byte)) {
	g := s.mu.segments.all[number]
	for off := 0; off < g.used; {
		b := g.b[off : off+allocatedBytes(g.b[off:])]
		hash := base.Mix(tokenOf(b))
		if i, live := s.mu.index.findRef(hashTag(hash), recordRef((number*s.mu.segments.size+off)/recordAlign+1)); live {
			visit(i, hash, b)
		}
		off += len(b)
	}
}

// evictSegmentLocked frees the oldest segment of the queue that has too many, and with
// all everything in it; else what was used enough stays. There is a segment in
// a queue.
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
	s.eachLiveLocked(number, func(i int, hash uint64, b []byte) {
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

// requeueLocked appends a record of a segment that is being drained to a queue. What
// survives of one segment fits into another, and one is free.
func (s *shard) requeueLocked(q *queue, b []byte) recordRef {
	to, at := s.mu.segments.allocInQueue(q, len(b))
	if to == nil {
		q.order = append(q.order, s.mu.segments.take())
		to, at = s.mu.segments.allocInQueue(q, len(b))
	}
	copy(to, b)
	return at
}

// ghostSlot gives the place of a hash among the ghosts.
func (s *shard) ghostSlot(hash uint64) *uint32 {
	return &s.mu.ghosts[hashTag(hash)*uint64(len(s.mu.ghosts))>>tagBits]
}

func fingerprint(hash uint64) uint32 { return uint32(hash) | 1 }

// forgetLocked removes the records of all keys with the token.
func (s *shard) forgetLocked(hash, token uint64) {
	x := &s.mu.index
	if x.used == 0 {
		return
	}
	tag := hashTag(hash)
	for i := x.homeSlot(tag); x.words[i] != 0; {
		if w := x.words[i]; w>>tagShift == tag && tokenOf(s.mu.segments.bytesAt(recordRef(w))) == token {
			x.remove(i) // another word is at i now
		} else {
			i = x.nextSlot(i)
		}
	}
}

// forgetSpansLocked removes the records within spans whose tags are from lo to hi, and perhaps
// others within spans. Their words lie between the home of lo and the first free one from that of hi on.
func (s *shard) forgetSpansLocked(spans base.Spans, lo, hi uint64) {
	x := &s.mu.index
	if x.used == 0 {
		return
	}
	i := x.homeSlot(lo)
	for left := x.homeSlot(hi) - i; left > 0 || x.words[i] != 0; {
		if w := x.words[i]; w != 0 && spans.Contains(tokenOf(s.mu.segments.bytesAt(recordRef(w)))) {
			x.remove(i) // another word is at i now
		} else {
			i = x.nextSlot(i)
			left = left - 1
		}
	}
}

// resizeLocked gives the shard a shape. It takes the memory as records come.
func (s *shard) resizeLocked(memory, limit int) {
	x, g, words := &s.mu.index, &s.mu.segments, indexWordsIn(memory)
	s.mu.maxIndexBytes = memory
	g.limit = limit
	if limit == 0 {
		// Nothing stays, so nothing need be looked up.
		g.free = append(g.free, append(s.mu.small.order, s.mu.main.order...)...)
		s.mu.small, s.mu.main, *x, g.records = queue{}, queue{}, index{}, 0
	}
	for n := len(s.mu.small.order) + len(s.mu.main.order); n > max(limit-1, 0) || x.used > words-words/8; n-- {
		s.evictSegmentLocked(true)
	}
	g.trim()
	if memory < len(s.mu.memory) {
		s.reindexLocked(memory)
	}
}

// reindexLocked moves the index to so many bytes of memory. The ghosts are forgotten.
func (s *shard) reindexLocked(memory int) {
	x, words := &s.mu.index, indexWordsIn(memory)
	old := s.mu.memory
	oldWords := x.words
	s.mu.memory = offheap.Alloc(memory)
	offheap.Populate(s.mu.memory)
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

// splitShardBudget divides the bytes of a shard into the memory of index and ghosts, and
// segments: both 0 when that makes too few segments.
func splitShardBudget(bytes, segmentBytes int) (memory, limit int) {
	const each = wordBytes + ghostBytes
	bytes -= int(unsafe.Sizeof(shard{}))
	memory = max(int(int64(bytes)*each/(each+segmentBytesPerWord))&^(minSegmentBytes-1), minSegmentBytes)
	limit = int(min(int64((bytes-memory)/segmentBytes), maxRef/int64(segmentBytes/recordAlign)))
	if limit < minSegments {
		return 0, 0
	}
	return memory, limit
}

// indexWordsIn is the size of an index that shares so many bytes with its ghosts.
func indexWordsIn(memory int) int { return memory / (wordBytes + ghostBytes) &^ 1 }
