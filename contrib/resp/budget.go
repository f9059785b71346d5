package resp

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// untrackedBytes is how much a connection may buffer before it counts towards the memory budget.
	untrackedBytes = 64 << 10
	// stuckAfter is how long a connection may wait for its client before it can be closed to free memory for other
	// connections.
	stuckAfter = time.Second
	// budgetPollInterval is how often a connection retries a failed memory reservation.
	budgetPollInterval = 10 * time.Millisecond
)

// A memoryBudget limits the total memory that connections hold. A connection whose reservation fails waits and
// retries.
//
// This cannot deadlock: the connection that has held memory longest is never refused, and connections that are
// stuck waiting for their clients are closed. Other connections are never closed, because their clients would
// resend commands that have already taken effect.
type memoryBudget struct {
	limit int
	mu    struct {
		sync.Mutex
		used, evicted int
		// shares holds *budgetShare values, oldest first.
		shares list.List
	}
}

// A budgetShare records how much of the memory budget one connection uses.
type budgetShare struct {
	closeConn func()
	// tracked is set while the connection's memory counts towards the budget (see untrackedBytes).
	tracked atomic.Bool
	// The remaining fields are guarded by memoryBudget.mu.
	bytes   int
	element *list.Element
	// waitingSince is when the connection began to wait for its client, or zero if it is not waiting.
	waitingSince time.Time
	evicted      bool
}

// tryReserve sets a connection's total usage to bytes if the budget allows it, and reports whether it did. It may
// close stuck connections to free memory.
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

// setUsage sets a connection's total usage without checking the limit. Use it for memory that is already allocated
// or is being released.
func (b *memoryBudget) setUsage(s *budgetShare, bytes int) {
	if bytes > untrackedBytes || s.tracked.Load() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.setUsageLocked(s, bytes)
	}
}

// setWaitingForClient records whether a connection is waiting for its client. Only waiting connections can be
// evicted.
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

// evictLocked releases the memory of connections that are stuck waiting for their clients, oldest first, until s
// can grow to the given size. The caller must close the evicted connections.
func (b *memoryBudget) evictLocked(s *budgetShare, bytes int) (victims []*budgetShare) {
	for e := b.mu.shares.Front(); e != nil && !b.fitsLocked(s, bytes); {
		other := e.Value.(*budgetShare)
		e = e.Next()
		if other != s && !other.waitingSince.IsZero() && time.Since(other.waitingSince) >= stuckAfter {
			b.setUsageLocked(other, 0)
			other.evicted = true
			victims = append(victims, other)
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
