package memtable

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
)

// The sort cache speeds up paginated scans. Without it, each page would sort all remaining records of the range and
// use only the first few. Once enough work has been wasted in this way, the whole memtable is sorted and the order
// is cached. Later scans sort only the records written since.

const (
	// A cursor that stops early has sorted some records in vain. Once that waste adds up to 1/sortCacheBuildDivisor
	// of all records, the memtable caches its sorted order.
	sortCacheBuildDivisor = 2
	// The sort cache is dropped as stale once any shard has had too many writes since the cache was built. The
	// limit is the shard's key count divided by sortCacheDropDivisor, but at least manyItems.
	sortCacheDropDivisor = 4
	// skipCost is how many times cheaper it is to skip a record outside a cursor's range than to sort a record.
	skipCost = 16
)

// A sortCache holds a sorted snapshot of a memtable's records, and lists of the records written since. It uses
// itemBytes of Go heap per record.
type sortCache struct {
	items atomic.Pointer[[]sortItem] // immutable; nil until sorting finishes
	// newWrites lists each shard's writes since the snapshot, in write order. Each list is guarded by its shard's
	// lock.
	newWrites [][]sortItem
}

// addToSortCacheLocked adds a newly published record to the sort cache, or drops the cache if it is too stale. The
// lock of the record's shard must be held.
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
	o.newWrites[i] = append(o.newWrites[i], sortItem{token, i<<shardShift | uint64(p)})
}

func (t *Table) lockAll() {
	for i := range t.shards {
		t.shards[i].mu.Lock()
	}
}

// buildSortCache replaces the sort cache. Like View, it blocks writers while it collects the records.
func (t *Table) buildSortCache() {
	o := &sortCache{newWrites: make([][]sortItem, len(t.shards))}
	v := &View{t: t, items: make([]sortItem, 0, t.Count()+narrowItems)}
	t.lockAll()
	t.sortCache.Store(o)
	for i := range t.shards {
		v.addShardRecordsLocked(i, 0, math.MaxUint64)
		t.shards[i].mu.Unlock()
	}
	v.sort()
	o.items.Store(&v.items)
}

// A Cursor iterates over a snapshot of a token range in (token, key) order.
type Cursor struct {
	// fresh holds the records that were sorted for this cursor. They override records with the same key from the
	// sort cache.
	fresh                 *View
	cached                View
	nextFresh, nextCached int
	skipped               int // number of writes newer than the sort cache that the cursor had to examine
}

// Cursor is like View, but cheaper for callers that often stop early. The cursor must be closed.
func (t *Table) Cursor(lo, hi uint64) Cursor {
	if lo >= hi {
		return Cursor{fresh: t.View(lo, hi)}
	}
	wasted := t.wastedSortWork.Load()
	worthCaching := wasted >= manyItems && wasted >= int64(t.Count()/sortCacheBuildDivisor)
	// If several callers get here at once, only the one that resets wastedSortWork builds the sort cache.
	if worthCaching && t.wastedSortWork.CompareAndSwap(wasted, 0) {
		t.buildSortCache()
	}
	if c, ok := t.cursorFromSortCache(lo, hi); ok {
		return c
	}
	return Cursor{fresh: t.View(lo, hi)}
}

// cursorFromSortCache returns a cursor that uses the sort cache. ok is false if there is no cache or a View would
// be cheaper.
func (t *Table) cursorFromSortCache(lo, hi uint64) (c Cursor, ok bool) {
	o := t.sortCache.Load()
	if o == nil || o.items.Load() == nil {
		return c, false
	}
	kept := itemsInRange(*o.items.Load(), lo, hi)
	if len(kept) < manyItems {
		return c, false
	}
	// Lock the shards only long enough to copy the slice headers of their lists of recent writes. Writers only
	// append to those lists, so the existing elements can be read without the locks.
	var since [MaxShards][]sortItem
	t.lockAll()
	current := t.sortCache.Load() == o
	for i := range t.shards {
		since[i] = o.newWrites[i]
		c.skipped += len(o.newWrites[i])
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
	c.fresh.removeOlderDuplicates()
	return c, true
}

// itemsInRange returns the subslice of the sorted items whose tokens are in [lo, hi].
func itemsInRange(items []sortItem, lo, hi uint64) []sortItem {
	byToken := func(it sortItem, token uint64) int { return cmp.Compare(it.token, token) }
	if hi < math.MaxUint64 {
		end, _ := slices.BinarySearchFunc(items, hi+1, byToken)
		items = items[:end]
	}
	first, _ := slices.BinarySearchFunc(items, lo, byToken)
	return items[first:]
}

// removeOlderDuplicates removes duplicate keys from a sorted view. It keeps the item with the highest slab
// position, which was written last.
func (v *View) removeOlderDuplicates() {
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

func (v *View) compare(a, b sortItem) int {
	if a.token != b.token {
		return cmp.Compare(a.token, b.token)
	}
	return v.compareKeys(a, b)
}

// Next sets r to the next record, whose slices point into the memtable, and reports whether there was one.
func (c *Cursor) Next(r *base.Record) bool {
	hasFresh := c.nextFresh < c.fresh.Len()
	hasCached := c.nextCached < c.cached.Len()
	if hasFresh && hasCached {
		sign := c.fresh.compare(c.fresh.items[c.nextFresh], c.cached.items[c.nextCached])
		if sign == 0 {
			c.nextCached++
		}
		hasFresh = sign <= 0
	}
	switch {
	case hasFresh:
		c.fresh.decodeAt(c.nextFresh, r)
		c.nextFresh++
	case hasCached:
		c.cached.decodeAt(c.nextCached, r)
		c.nextCached++
	}
	return hasFresh || hasCached
}

// Close releases the cursor and records how much of its sorting was wasted.
func (c *Cursor) Close() {
	if wasted := c.fresh.Len() - c.nextFresh + c.skipped/skipCost; wasted >= manyItems {
		c.fresh.t.wastedSortWork.Add(int64(wasted))
	}
	c.fresh.Close()
}
