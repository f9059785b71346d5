package resp

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// untrackedBytes is what a connection may buffer without telling the budget.
	untrackedBytes = 64 << 10
	// stuckAfter is how long a connection may keep memory that others need while it waits for its client.
	stuckAfter = time.Second
	// budgetPollInterval is how often a connection that found no room asks again.
	budgetPollInterval = 10 * time.Millisecond
)

// A memoryBudget bounds the memory that connections hold. One that finds no room waits and asks again.
// That always ends: the connection that has held memory longest is never refused, and those that
// are stuck on their clients are closed. No other is, since its client would send again what has
// taken effect.
type memoryBudget struct {
	limit int
	mu    struct {
		sync.Mutex
		used, evicted int
		shares        list.List // of *share, oldest first
	}
}

// A budgetShare is one connection's part of the budget.
type budgetShare struct {
	closeConn func()
	tracked   atomic.Bool // the budget knows of it
	// The rest is under the budget's lock.
	bytes        int
	element      *list.Element
	waitingSince time.Time // since when it waits for its client, or zero
	evicted      bool
}

// tryReserve sets what a connection holds if there is room for that, and reports whether there is.
func (b *memoryBudget) tryReserve(s *budgetShare, bytes int) bool {
	if bytes <= untrackedBytes && !s.tracked.Load() {
		return true
	}
	b.mu.Lock()
	victims := b.evictLocked(s, bytes)
	ok := b.fitsLocked(s, bytes)
	if ok {
		b.setUsageLocked(s, bytes)
	}
	b.mu.Unlock()
	for _, v := range victims {
		v.closeConn()
	}
	return ok
}

// setUsage is try for memory that is there already, or is given back.
func (b *memoryBudget) setUsage(s *budgetShare, bytes int) {
	if bytes > untrackedBytes || s.tracked.Load() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.setUsageLocked(s, bytes)
	}
}

// setWaitingForClient says whether a connection waits for its client.
func (b *memoryBudget) setWaitingForClient(s *budgetShare, waiting bool) {
	if !s.tracked.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !waiting {
		s.waitingSince = time.Time{}
	} else if s.waitingSince.IsZero() {
		s.waitingSince = time.Now()
	}
}

func (b *memoryBudget) fitsLocked(s *budgetShare, bytes int) bool {
	return bytes <= max(s.bytes, untrackedBytes) || b.mu.used-s.bytes+bytes <= b.limit || b.mu.shares.Front() == s.element
}

// evictLocked takes the shares of stuck connections, oldest first, until there is room for s.
func (b *memoryBudget) evictLocked(s *budgetShare, bytes int) (victims []*budgetShare) {
	for e := b.mu.shares.Front(); e != nil && !b.fitsLocked(s, bytes); {
		other := e.Value.(*budgetShare)
		e = e.Next()
		if other != s && !other.waitingSince.IsZero() && time.Since(other.waitingSince) >= stuckAfter {
			b.setUsageLocked(other, 0)
			other.evicted, victims = true, append(victims, other)
			b.mu.evicted++
		}
	}
	return victims
}

func (b *memoryBudget) setUsageLocked(s *budgetShare, bytes int) {
	if bytes <= untrackedBytes || s.evicted {
		bytes = 0
	}
	switch {
	case bytes > 0 && s.element == nil:
		s.element = b.mu.shares.PushBack(s)
	case bytes == 0 && s.element != nil:
		b.mu.shares.Remove(s.element)
		s.element = nil
		s.waitingSince = time.Time{}
	}
	b.mu.used += bytes - s.bytes
	s.bytes = bytes
	s.tracked.Store(bytes > 0)
}

func (b *memoryBudget) stats() (used, evicted int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.used, b.mu.evicted
}
