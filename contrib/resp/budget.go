package resp

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// freeBytes is what a connection may buffer without telling the budget.
	freeBytes = 64 << 10
	// stuckAfter is how long a connection may keep memory that others need while it waits for its client.
	stuckAfter = time.Second
	// roomPoll is how often a connection that found no room asks again.
	roomPoll = 10 * time.Millisecond
)

// A budget bounds the memory that connections hold. One that finds no room waits and asks again.
// That always ends: the connection that has held memory longest is never refused, and those that
// are stuck on their clients are closed. No other is, since its client would send again what has
// taken effect.
type budget struct {
	limit int
	mu    struct {
		sync.Mutex
		used, evicted int
		shares        list.List // of *share, oldest first
	}
}

// A share is one connection's part of the budget.
type share struct {
	cut  func()
	told atomic.Bool // the budget knows of it
	// The rest is under the budget's lock.
	bytes   int
	place   *list.Element
	waiting time.Time // since when it waits for its client, or zero
	evicted bool
}

// try sets what a connection holds if there is room for that, and reports whether there is.
func (b *budget) try(s *share, bytes int) bool {
	if bytes <= freeBytes && !s.told.Load() {
		return true
	}
	b.mu.Lock()
	victims := b.evictLocked(s, bytes)
	ok := b.fitsLocked(s, bytes)
	if ok {
		b.setLocked(s, bytes)
	}
	b.mu.Unlock()
	for _, v := range victims {
		v.cut()
	}
	return ok
}

// set is try for memory that is there already, or is given back.
func (b *budget) set(s *share, bytes int) {
	if bytes > freeBytes || s.told.Load() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.setLocked(s, bytes)
	}
}

// mark says whether a connection waits for its client.
func (b *budget) mark(s *share, waiting bool) {
	if !s.told.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !waiting {
		s.waiting = time.Time{}
	} else if s.waiting.IsZero() {
		s.waiting = time.Now()
	}
}

func (b *budget) fitsLocked(s *share, bytes int) bool {
	return bytes <= max(s.bytes, freeBytes) || b.mu.used-s.bytes+bytes <= b.limit || b.mu.shares.Front() == s.place
}

// evictLocked takes the shares of stuck connections, oldest first, until there is room for s.
func (b *budget) evictLocked(s *share, bytes int) (victims []*share) {
	for e := b.mu.shares.Front(); e != nil && !b.fitsLocked(s, bytes); {
		other := e.Value.(*share)
		e = e.Next()
		if other != s && !other.waiting.IsZero() && time.Since(other.waiting) >= stuckAfter {
			b.setLocked(other, 0)
			other.evicted, victims = true, append(victims, other)
			b.mu.evicted++
		}
	}
	return victims
}

func (b *budget) setLocked(s *share, bytes int) {
	if bytes <= freeBytes || s.evicted {
		bytes = 0
	}
	switch {
	case bytes > 0 && s.place == nil:
		s.place = b.mu.shares.PushBack(s)
	case bytes == 0 && s.place != nil:
		b.mu.shares.Remove(s.place)
		s.place = nil
		s.waiting = time.Time{}
	}
	b.mu.used += bytes - s.bytes
	s.bytes = bytes
	s.told.Store(bytes > 0)
}

func (b *budget) counts() (used, evicted int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.used, b.mu.evicted
}
