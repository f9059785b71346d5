package watch

import (
	"cmp"
	"container/heap"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// An entry is one key of a feed. A feed may have millions, so what only some of them need lies elsewhere.
type entry struct {
	key        string
	state      atomic.Pointer[State[Read]] // nil before the first read; watchers load it without the lock
	readAt     instant                     // when the read began that gave state; 0 if a load gave it
	reportedAt instant
	listedIn   uint64      // the serial of a listing that had the key: see rereadMissingLocked
	expiry     *expiryItem // nil unless one of its values will expire
	reports    uint32      // counts those that have opened it
	weight     uint16      // what its next read counts towards maxReadBytes
	queued     bool        // it is among the unread, or being read
}

func (e *entry) itemKey() string { return e.key }

func (e *entry) hasValue() bool {
	s := e.state.Load()
	return s != nil && s.Hash != 0
}

// history is that of the entry's state.
func (e *entry) history() vclock.History {
	if s := e.state.Load(); s != nil {
		return historyOf(s.Value.Record)
	}
	return vclock.History{}
}

func (e *entry) size() int64 {
	size := entryBytes + len(e.key)
	if s := e.state.Load(); s != nil {
		size += len(s.Value.Record.Value)
	}
	return int64(size)
}

// entrySet are those of a feed. The zero value has none.
type entrySet struct {
	listed tokenOrderedList[*entry]
	others []*entry          // in the order of their arrival
	byKey  map[string]*entry // the others
}

func (es *entrySet) len() int { return len(es.listed.items) + len(es.others) }

// find gives the entry of a key, or nil.
func (es *entrySet) find(key string) *entry {
	if e := es.listed.find(key); e != nil {
		return *e
	}
	return es.byKey[key]
}

// add takes the entry of a new key. One that no listing has brought stays out of the sequence, where its
// token would bar the way for all listed keys with lower ones.
func (es *entrySet) add(e *entry, listed bool) {
	if listed && es.listed.add(e) {
		return
	}
	if es.byKey == nil {
		es.byKey = map[string]*entry{}
	}
	es.byKey[e.key], es.others = e, append(es.others, e)
}

// all gives a new slice of the entries.
func (es *entrySet) all() []*entry { return slices.Concat(es.listed.items, es.others) }

// deleteFunc removes the entries of which drop reports true.
func (es *entrySet) deleteFunc(drop func(*entry) bool) {
	es.listed.deleteFunc(drop)
	es.others = slices.DeleteFunc(es.others, func(e *entry) bool {
		dropped := drop(e)
		if dropped {
			delete(es.byKey, e.key)
		}
		return dropped
	})
}

// A tokenOrderedList holds items in the order of their keys' tokens, in which owners list them. To append a large
// first state to it takes a fraction of the time that a map would, also in the garbage collector.
// Whoever has one keeps the items that come out of order in a map.
type tokenOrderedList[T interface{ itemKey() string }] struct {
	items []T
	last  uint64 // no item has a higher token
	next  int    // the place behind the item that was found last, where a listing's next key mostly is
}

// add appends an item if its token is above all others, and reports whether it did.
func (s *tokenOrderedList[T]) add(item T) bool {
	token := ring.Token(item.itemKey())
	if token <= s.last {
		return false
	}
	if len(s.items) == cap(s.items) {
		s.items = slices.Grow(s.items, len(s.items)) // append would copy a large slice five times over
	}
	s.items = append(s.items, item)
	s.last = token
	return true
}

// find gives the place of a key's item, which is valid until the sequence changes, or nil.
func (s *tokenOrderedList[T]) find(key string) *T {
	i := s.next
	if i >= len(s.items) || s.items[i].itemKey() != key {
		token := ring.Token(key)
		found := false
		if token <= s.last {
			i, found = slices.BinarySearchFunc(s.items, token, func(item T, token uint64) int { return cmp.Compare(ring.Token(item.itemKey()), token) })
		}
		if !found || s.items[i].itemKey() != key {
			return nil
		}
	}
	s.next = i + 1
	return &s.items[i]
}

// deleteFunc removes the items of which drop reports true.
func (s *tokenOrderedList[T]) deleteFunc(drop func(T) bool) {
	s.items = slices.DeleteFunc(s.items, drop)
	if len(s.items) < cap(s.items)/4 {
		s.items = append([]T(nil), s.items...)
	}
}

// A expiryItem is the first among the values of an entry.
type expiryItem struct {
	feed    *feed
	entry   *entry
	expires int64 // in Unix milliseconds
	index   int   // in the heap
}

// expiryHeap is a heap of those of all feeds.
type expiryHeap []*expiryItem

// rereadExpiredLocked has the keys read whose first deadline has passed, since it may have been put off
// (rule: watch-renewal). It tells how long the next one has, up to a tick.
func (h *Hub) rereadExpiredLocked(now instant) time.Duration {
	for len(h.mu.expiring) > 0 {
		first, at := h.mu.expiring[0], h.cluster.AgreedTime()
		left := time.UnixMilli(first.expires).Sub(at)
		if left > 0 {
			return min(left, tick)
		}
		f := first.feed
		e := first.entry
		h.mu.expiring.set(f, e, 0)
		if !defences.WatchRenewal && f.storeStateLocked(e, Read{e.state.Load().Value.Record, at}) {
			f.announceChangesLocked(now)
		}
		// A read at a node with a faster clock may have missed the value somewhat earlier. A watcher that has begun
		// since must not be told the value, so the last read proves nothing from then on.
		lead := h.life.MaxClockOffset
		if f.asOf >= f.awaited { // No watcher is waiting to begin, and a long lead would make a busy feed stale.
			lead = min(lead, tick)
		}
		since := now + left - lead
		e.readAt = min(e.readAt, max(since, 1))
		f.noteReportLocked(e.key, nil, since, now)
	}
	return tick
}

// set gives an entry of a feed a deadline, or none if that is 0. It reports whether that is now the first.
func (d *expiryHeap) set(f *feed, e *entry, expires int64) (first bool) {
	if e.expiry != nil {
		heap.Remove(d, e.expiry.index)
		e.expiry = nil
	}
	if expires == 0 {
		return false
	}
	e.expiry = &expiryItem{feed: f, entry: e, expires: expires}
	heap.Push(d, e.expiry)
	return e.expiry.index == 0
}

func (d expiryHeap) Len() int           { return len(d) }
func (d expiryHeap) Less(i, j int) bool { return d[i].expires < d[j].expires }

func (d expiryHeap) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].index, d[j].index = i, j
}

func (d *expiryHeap) Push(x any) {
	x.(*expiryItem).index = len(*d)
	*d = append(*d, x.(*expiryItem))
}

func (d *expiryHeap) Pop() any {
	last := len(*d) - 1
	x := (*d)[last]
	*d = slices.Delete(*d, last, last+1)
	return x
}
