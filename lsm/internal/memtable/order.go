package memtable

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
)

// A view sorts all records of its range, so a caller who reads a page and begins anew would pay for all the
// rest each time. When cursors have left as much unread as it costs to sort the whole memtable, that is
// done once and kept. Later cursors search in it, and sort only what was written since.

const (
	// An order is made when one part in sortCacheBuildDivisor of the records was sorted in vain.
	sortCacheBuildDivisor = 2
	// An order is dropped when a shard has had manyItems writes since, and one for each sortCacheDropDivisor keys.
	sortCacheDropDivisor = 4
	// skipCost is how many items are passed over in the time that it takes to sort one.
	skipCost = 16
)

// An sortCache has all records of a memtable at one instant, sorted, and those that were written since.
// It takes itemBytes of the Go heap for each.
type sortCache struct {
	items     atomic.Pointer[[]item] // immutable; nil while they are being sorted
	newWrites [][]item               // by shard, under whose lock they are, in the order of writing
}

// addToSortCacheLocked keeps the table's order up to date with a record that a shard, whose lock is held, has published.
func (t *Table) addToSortCacheLocked(token uint64, p recordRef) {
	o := t.sortCache.Load()
	if o == nil {
		return
	}
	i := t.shardOf(token)
	if len(o.newWrites[i]) > max(manyItems, t.shards[i].mu.count/sortCacheDropDivisor) {
		t.sortCache.Store(nil)
		return
	}
	o.newWrites[i] = append(o.newWrites[i], item{token, i<<shardShift | uint64(p)})
}

func (t *Table) lockAll() {
	for i := range t.shards {
		t.shards[i].mu.Lock()
	}
}

// buildSortCache replaces the table's order. Writers wait as they do for a View.
func (t *Table) buildSortCache() {
	o, v := &sortCache{newWrites: make([][]item, len(t.shards))}, &View{t: t, items: make([]item, 0, t.Count()+narrowItems)}
	t.lockAll()
	t.sortCache.Store(o)
	for i := range t.shards {
		v.collectLocked(i, 0, math.MaxUint64)
		t.shards[i].mu.Unlock()
	}
	v.sort()
	o.items.Store(&v.items)
}

// A Cursor gives the records of a range at one instant, in (token, key) order.
type Cursor struct {
	// fresh was sorted for this cursor. Its records replace those of their keys in kept, which is a
	// part of the table's order.
	fresh                 *View
	cached                View
	nextFresh, nextCached int
	skipped               int // the items of other ranges that it has passed over
}

// Cursor is View for a caller who may stop early. Close it.
func (t *Table) Cursor(lo, hi uint64) Cursor {
	if lo >= hi {
		return Cursor{fresh: t.View(lo, hi)}
	}
	if wasted := t.wastedSortWork.Load(); wasted >= manyItems && wasted >= int64(t.Count()/sortCacheBuildDivisor) && t.wastedSortWork.CompareAndSwap(wasted, 0) {
		t.buildSortCache()
	}
	if c, ok := t.cursorFromSortCache(lo, hi); ok {
		return c
	}
	return Cursor{fresh: t.View(lo, hi)}
}

// cursorFromSortCache is not ok if the table has no order, or if a View costs less.
func (t *Table) cursorFromSortCache(lo, hi uint64) (c Cursor, ok bool) {
	o := t.sortCache.Load()
	if o == nil || o.items.Load() == nil {
		return c, false
	}
	kept := itemsInRange(*o.items.Load(), lo, hi)
	if len(kept) < manyItems {
		return c, false
	}
	// The lists are only appended to, so writers need not wait while they are read.
	var since [MaxShards][]item
	t.lockAll()
	current := t.sortCache.Load() == o
	for i := range t.shards {
		since[i], c.skipped = o.newWrites[i], c.skipped+len(o.newWrites[i])
		t.shards[i].mu.Unlock()
	}
	if !current || c.skipped > skipCost*len(kept) {
		return c, false
	}
	c.fresh = &View{t: t}
	c.cached = View{t: t, items: kept}
	for _, items := range since {
		for _, it := range items {
			if it.token-lo <= hi-lo {
				c.fresh.items = append(c.fresh.items, it)
			}
		}
	}
	c.fresh.sort()
	c.fresh.keepNewest()
	return c, true
}

// itemsInRange gives those of some sorted items whose tokens are from lo to hi.
func itemsInRange(items []item, lo, hi uint64) []item {
	byToken := func(it item, token uint64) int { return cmp.Compare(it.token, token) }
	if hi < math.MaxUint64 {
		end, _ := slices.BinarySearchFunc(items, hi+1, byToken)
		items = items[:end]
	}
	first, _ := slices.BinarySearchFunc(items, lo, byToken)
	return items[first:]
}

// keepNewest leaves one item of each key in a sorted view: the last in its shard's slabs.
func (v *View) keepNewest() {
	newest := v.items[:0]
	for _, it := range v.items {
		if last := len(newest) - 1; last >= 0 && v.compare(newest[last], it) == 0 {
			newest[last].at = max(newest[last].at, it.at)
		} else {
			newest = append(newest, it)
		}
	}
	v.items = newest
}

func (v *View) compare(a, b item) int {
	if a.token != b.token {
		return cmp.Compare(a.token, b.token)
	}
	return v.compareKeys(a, b)
}

// Next sets r to the next record, whose slices point into the memtable, and reports whether there was one.
func (c *Cursor) Next(r *base.Record) bool {
	hasFresh, hasCached := c.nextFresh < c.fresh.Len(), c.nextCached < c.cached.Len()
	if hasFresh && hasCached {
		sign := c.fresh.compare(c.fresh.items[c.nextFresh], c.cached.items[c.nextCached])
		if sign == 0 {
			c.nextCached++
		}
		hasFresh = sign <= 0
	}
	switch {
	case hasFresh:
		*r = c.fresh.At(c.nextFresh)
		c.nextFresh++
	case hasCached:
		*r = c.cached.At(c.nextCached)
		c.nextCached++
	}
	return hasFresh || hasCached
}

// Close ends the use of the cursor, and counts the work that it did in vain.
func (c *Cursor) Close() {
	if wasted := c.fresh.Len() - c.nextFresh + c.skipped/skipCost; wasted >= manyItems {
		c.fresh.t.wastedSortWork.Add(int64(wasted))
	}
	c.fresh.Close()
}
