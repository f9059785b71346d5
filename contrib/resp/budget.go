package resp

import (
	"container/list"
	"sync"
)

// freeBytes is what a connection may buffer without telling the budget.
const freeBytes = 64 << 10

// A budget bounds the memory that connections hold. It never makes one wait, or refuses the one
// that came last, since then a few stuck clients could stop the others. It closes those that have
// held memory longest.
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
	told bool // the budget may know of it; owned by the connection
	// The rest is under the budget's lock.
	bytes   int
	place   *list.Element
	evicted bool
}

// hold sets what a connection holds, and reports whether it may.
func (b *budget) hold(s *share, bytes int) bool {
	if bytes <= freeBytes && !s.told {
		return true
	}
	s.told = bytes > freeBytes
	b.mu.Lock()
	victims := b.holdLocked(s, bytes)
	ok := !s.evicted
	b.mu.Unlock()
	for _, v := range victims {
		v.cut()
	}
	return ok
}

func (b *budget) holdLocked(s *share, bytes int) (victims []*share) {
	if bytes <= freeBytes || s.evicted {
		b.releaseLocked(s)
		return nil
	}
	if s.place == nil {
		s.place = b.mu.shares.PushBack(s)
	}
	b.mu.used += bytes - s.bytes
	for s.bytes = bytes; b.mu.used > b.limit; b.mu.evicted++ {
		oldest := b.mu.shares.Front().Value.(*share)
		b.releaseLocked(oldest)
		oldest.evicted, victims = true, append(victims, oldest)
	}
	return victims
}

func (b *budget) releaseLocked(s *share) {
	if s.place != nil {
		b.mu.shares.Remove(s.place)
		b.mu.used -= s.bytes
		s.place, s.bytes = nil, 0
	}
}

func (b *budget) counts() (used, evicted int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.used, b.mu.evicted
}
