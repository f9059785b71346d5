package watch

import (
	"container/heap"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
)

// A deadline is the first among the values of an entry.
type deadline struct {
	feed    *feed
	entry   *entry
	expires int64 // in Unix milliseconds
	index   int   // in the heap
}

// deadlines is a heap of those of all feeds.
type deadlines []*deadline

// expireLocked has the keys read whose first deadline has passed, since it may have been put off
// (rule: watch-renewal). It tells how long the next one has, up to a tick.
func (h *Hub) expireLocked(now instant) time.Duration {
	for len(h.mu.expiring) > 0 {
		first, at := h.mu.expiring[0], h.cluster.Time()
		left := time.UnixMilli(first.expires).Sub(at)
		if left > 0 {
			return min(left, tick)
		}
		f, e := first.feed, first.entry
		h.mu.expiring.set(f, e, 0)
		if !defences.WatchRenewal && f.storeLocked(e, Read{e.state.Load().Value.Record, at}) {
			f.announceLocked(now)
		}
		f.reportLocked(e.key, nil, now+left, now)
	}
	return tick
}

// set gives an entry of a feed a deadline, or none if that is 0. It reports whether that is now the first.
func (d *deadlines) set(f *feed, e *entry, expires int64) (first bool) {
	if e.deadline != nil {
		heap.Remove(d, e.deadline.index)
		e.deadline = nil
	}
	if expires == 0 {
		return false
	}
	e.deadline = &deadline{feed: f, entry: e, expires: expires}
	heap.Push(d, e.deadline)
	return e.deadline.index == 0
}

func (d deadlines) Len() int           { return len(d) }
func (d deadlines) Less(i, j int) bool { return d[i].expires < d[j].expires }

func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].index, d[j].index = i, j
}

func (d *deadlines) Push(x any) {
	x.(*deadline).index = len(*d)
	*d = append(*d, x.(*deadline))
}

func (d *deadlines) Pop() any {
	last := len(*d) - 1
	x := (*d)[last]
	*d = slices.Delete(*d, last, last+1)
	return x
}
