package memtable

import (
	"cmp"
	"math"
	"slices"
	"unsafe"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
)

// A View is a snapshot of a memtable's records, sorted by (token, key).
type View struct {
	t     *Table
	items []sortItem
	block []byte // pool buffer that backs items, or nil if they are on the Go heap
	pause func() // pacing callback from ImmutableView, or nil
}

// A sortItem holds a record's token and its location, encoded as shard<<58 | ref.
type sortItem struct{ token, at uint64 }

const shardShift = 58

// narrowItems is the initial capacity of a view over a narrow token range.
const narrowItems = 128

// A view that spans at least wideTokens tokens preallocates memory for its estimated number of records.
const wideTokens = 1 << 59

// itemBytes is the size of a sortItem.
const itemBytes = 16

// View returns a sorted snapshot of the records with tokens in [lo, hi]. It blocks all writers while it collects
// them, or only one shard's writers if lo equals hi. The view must be closed.
func (t *Table) View(lo, hi uint64) *View {
	if lo == hi {
		return t.singleTokenView(lo)
	}
	v := &View{t: t}
	if lo < hi && hi-lo >= wideTokens {
		// Allocate before locking the shards, so that writers do not wait for the allocation.
		n := t.Count()
		v.reserve(min(int(1.125*float64(n)*float64(hi-lo)/math.MaxUint64), n) + narrowItems)
	}
	system := 0
	for i := range t.shards {
		t.shards[i].mu.Lock()
		system += t.shards[i].mu.systemKeys
	}
	if lo >= base.FirstSystemToken && system >= manyItems {
		v.reserve(system)
	} else if lo < hi && lo>>32 == hi>>32 {
		v.addNarrowRangeLocked(lo, hi)
		for i := range t.shards {
			t.shards[i].mu.Unlock()
		}
		v.sort()
		return v
	}
	for i := range t.shards {
		v.addShardRecordsLocked(i, lo, hi)
		t.shards[i].mu.Unlock()
	}
	v.sort()
	return v
}

// ImmutableView returns a View of all records in a memtable that no longer changes. It locks one shard at a time
// and calls pause between steps.
func (t *Table) ImmutableView(pause func()) *View {
	v := &View{t: t, pause: pause}
	v.reserve(t.Count())
	for i := range t.shards {
		t.shards[i].mu.Lock()
		v.addShardRecordsLocked(i, 0, math.MaxUint64)
		t.shards[i].mu.Unlock()
		pause()
	}
	v.sort()
	return v
}

// reserve preallocates n items from the pool. It does nothing if n is below manyItems.
func (v *View) reserve(n int) {
	if n >= manyItems {
		v.block, v.items = v.t.allocItems(n)
		v.items = v.items[:0]
	}
}

// addShardRecordsLocked adds one shard's records with tokens in [lo, hi] to the view.
func (v *View) addShardRecordsLocked(shard int, lo, hi uint64) {
	v.t.shards[shard].visitRecordsInRangeLocked(lo, hi, func(token uint64, p recordRef) {
		v.items = append(v.items, sortItem{token, uint64(shard)<<shardShift | uint64(p)})
	})
}

// addNarrowRangeLocked adds the records with tokens in [lo, hi] to the view. Each shard keeps one linked list
// of records per token range, and [lo, hi] must lie within one such range. The shards' lists are walked in
// lockstep, so that their CPU cache misses overlap.
func (v *View) addNarrowRangeLocked(lo, hi uint64) {
	type chainCursor struct {
		x     *index
		shard uint64
		at    slotLink
	}
	var buf [MaxShards]chainCursor
	walks := buf[:0]
	v.items = make([]sortItem, 0, narrowItems)
	for i := range uint64(len(v.t.shards)) {
		x := v.t.shards[i].index.Load()
		x.over.visitRange(lo, hi, func(token uint64, _ []byte, p recordRef) {
			v.items = append(v.items, sortItem{token, i<<shardShift | uint64(p)})
		})
		if first := x.chains[x.chainIndexForToken(lo)]; first != 0 {
			prefetch.ForRead(&x.slots[first-1])
			walks = append(walks, chainCursor{x, i, first})
		}
	}
	for len(walks) > 0 {
		unfinished := walks[:0]
		for _, w := range walks {
			s := &w.x.slots[w.at-1]
			if token := s.token.Load(); token-lo <= hi-lo {
				v.items = append(v.items, sortItem{token, w.shard<<shardShift | uint64(s.ref())})
			}
			w.at = s.next()
			if w.at != 0 {
				prefetch.ForRead(&w.x.slots[w.at-1])
				unfinished = append(unfinished, w)
			}
		}
		walks = unfinished
	}
}

// singleTokenView returns a View of the records with a single token.
func (t *Table) singleTokenView(token uint64) *View {
	v := &View{t: t}
	i := t.shardOf(token)
	s := &t.shards[i]
	s.mu.Lock()
	s.visitRecordsWithTokenLocked(token, func(p recordRef) {
		v.items = append(v.items, sortItem{token, uint64(i)<<shardShift | uint64(p)})
	})
	s.mu.Unlock()
	v.sort()
	return v
}

// VisitRecordsWithToken calls visit for each record with the given token, in no particular order.
func (t *Table) VisitRecordsWithToken(token uint64, visit func(r base.Record)) {
	if !t.nonEmpty.Load() {
		return
	}
	s := t.shard(token)
	s.mu.Lock()
	defer s.mu.Unlock()
	slabs := *s.slabs.Load()
	s.visitRecordsWithTokenLocked(token, func(p recordRef) { visit(slabs.recordAt(p)) })
}

// allocItems allocates n items from the pool. It also returns the backing buffer, which must be returned to the
// pool.
func (t *Table) allocItems(n int) ([]byte, []sortItem) {
	size := t.o.Pool.MinBufferBytes()
	for size < n*itemBytes {
		size *= 2
	}
	block := t.o.Pool.Get(size)
	return block, unsafe.Slice((*sortItem)(unsafe.Pointer(unsafe.SliceData(block))), n)
}

// Close releases the view's memory, after which the view must not be used. Records returned by At belong to the
// memtable and stay valid.
func (v *View) Close() {
	v.items = nil
	if v.block != nil {
		v.t.o.Pool.Put(v.block)
		v.block = nil
	}
}

// linkCost is the number of hash slots that can be scanned sequentially in the time of one step through a linked
// list.
const linkCost = 12

func (s *shard) visitRecordsInRangeLocked(lo, hi uint64, f func(token uint64, p recordRef)) {
	if s.mu.count == 0 || lo > hi {
		return
	}
	x := s.index.Load()
	x.over.visitRange(lo, hi, func(token uint64, _ []byte, p recordRef) { f(token, p) })
	slots := x.slots
	chains := x.chains[x.chainIndexForToken(lo) : x.chainIndexForToken(hi)+1]
	links := int64(s.mu.used) * int64(len(chains)) / int64(len(x.chains))
	if x.chainIndexForToken(hi) == len(x.chains)-1 {
		// Add the system keys to the estimated number of entries to visit. They have the highest tokens, so they
		// all lie in the last token range instead of being spread evenly.
		links += int64(s.mu.systemKeys)
	}
	if links*linkCost < int64(len(slots)) {
		for _, at := range chains {
			for ; at != 0; at = slots[at-1].next() {
				if token := slots[at-1].token.Load(); token-lo <= hi-lo {
					f(token, slots[at-1].ref())
				}
			}
		}
		return
	}
	for i := range slots {
		// Test whether the token is in [lo, hi] before testing whether the slot is occupied. For a narrow range the
		// first test nearly always fails, so the CPU predicts it well. Unsigned wraparound makes one comparison
		// enough.
		if token := slots[i].token.Load(); token-lo <= hi-lo {
			if p := slots[i].ref(); p != 0 {
				f(token, p)
			}
		}
	}
}

// visitRecordsWithTokenLocked calls f for each record with the given token. It uses the same probe sequence as find.
func (s *shard) visitRecordsWithTokenLocked(token uint64, f func(p recordRef)) {
	x := s.index.Load()
	mask := uint64(len(x.slots) - 1)
	for i, n := base.MixToken(token), 0; n < maxProbe; i, n = i+1, n+1 {
		t := &x.slots[i&mask]
		p := t.ref()
		if p == 0 {
			return
		}
		if t.token.Load() == token {
			f(p)
		}
	}
	x.over.visitRange(token, token, func(_ uint64, _ []byte, p recordRef) { f(p) })
}

// Len returns the number of records.
func (v *View) Len() int { return len(v.items) }

// Split returns two views that share v's records: those below token, and the rest. Each may be used by one
// goroutine until v is closed.
func (v *View) Split(token uint64) (below, rest *View) {
	i, _ := slices.BinarySearchFunc(v.items, token, func(it sortItem, token uint64) int { return cmp.Compare(it.token, token) })
	return &View{t: v.t, items: v.items[:i:i]}, &View{t: v.t, items: v.items[i:]}
}

// Token returns the token of the i-th record without reading the record.
func (v *View) Token(i int) uint64 { return v.items[i].token }

// At returns the i-th record. Its slices point into the memtable.
func (v *View) At(i int) (r base.Record) {
	v.decodeAt(i, &r)
	return r
}

func (v *View) decodeAt(i int, r *base.Record) {
	if i == 0 {
		for _, it := range v.items[:min(prefetchDistance, len(v.items))] {
			v.prefetch(it)
		}
	}
	if i+prefetchDistance < len(v.items) {
		v.prefetch(v.items[i+prefetchDistance])
	}
	s, p := v.locate(v.items[i])
	s.decodeRecord(p, r)
}

// prefetchDistance is the number of records that At prefetches ahead. Records are scattered in memory, so this
// overlaps cache misses with the caller's work.
const prefetchDistance = 8

func (v *View) prefetch(it sortItem) {
	s, p := v.locate(it)
	prefetch.FirstCacheLines(s[p.slab()][p.off():])
}

func (v *View) locate(it sortItem) (slabs, recordRef) {
	return *v.t.shards[it.at>>shardShift].slabs.Load(), recordRef(it.at & (1<<shardShift - 1))
}
