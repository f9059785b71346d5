package memtable

import (
	"cmp"
	"math"
	"slices"
	"unsafe"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
)

// A View lists the records of a memtable at one instant, in (token, key) order.
type View struct {
	t     *Table
	items []item
	block []byte // where items are, from the pool; nil when they are on the Go heap
	pause func() // see QuietView; else nil
}

// An item is a record's token and place: shard << 58 | ref.
type item struct{ token, at uint64 }

const shardShift = 58

// narrowItems is the room with which the view of a narrow range begins.
const narrowItems = 64

// wideTokens is the width of a range from which its view begins with room for all that it is likely to have.
const wideTokens = 1 << 59

// itemBytes is the size of an item.
const itemBytes = 16

// View lists the records with tokens from lo to hi, both included. All writers
// wait while it collects them; for one token only those of its shard do, and it
// does not look at the others. Close it.
func (t *Table) View(lo, hi uint64) *View {
	if lo == hi {
		return t.viewToken(lo)
	}
	v := &View{t: t}
	if lo < hi && hi-lo >= wideTokens { // before writers have to wait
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
		v.collectNarrowLocked(lo, hi)
		for i := range t.shards {
			t.shards[i].mu.Unlock()
		}
		v.sort()
		return v
	}
	for i := range t.shards {
		v.collectLocked(i, lo, hi)
		t.shards[i].mu.Unlock()
	}
	v.sort()
	return v
}

// QuietView is the View of all tokens, for a memtable that no longer changes. It locks one shard at a
// time, and calls pause between the steps of its work.
func (t *Table) QuietView(pause func()) *View {
	v := &View{t: t, pause: pause}
	v.reserve(t.Count())
	for i := range t.shards {
		t.shards[i].mu.Lock()
		v.collectLocked(i, 0, math.MaxUint64)
		t.shards[i].mu.Unlock()
		pause()
	}
	v.sort()
	return v
}

// reserve makes room for n items, if those are many.
func (v *View) reserve(n int) {
	if n >= manyItems {
		v.block, v.items = v.t.allocItems(n)
		v.items = v.items[:0]
	}
}

// collectLocked adds the records of one shard.
func (v *View) collectLocked(shard int, lo, hi uint64) {
	v.t.shards[shard].collectLocked(lo, hi, func(token uint64, p recordRef) {
		v.items = append(v.items, item{token, uint64(shard)<<shardShift | uint64(p)})
	})
}

// collectNarrowLocked collects a range that lies in one chain of each shard, as a group does. It follows
// all the chains side by side, so that the processor waits for their slots at once.
func (v *View) collectNarrowLocked(lo, hi uint64) {
	type walk struct {
		x     *index
		shard uint64
		at    slotLink
	}
	var buf [MaxShards]walk
	walks := buf[:0]
	v.items = make([]item, 0, narrowItems)
	for i := range uint64(len(v.t.shards)) {
		x := v.t.shards[i].index.Load()
		x.over.visitRange(lo, hi, func(token uint64, _ []byte, p recordRef) {
			v.items = append(v.items, item{token, i<<shardShift | uint64(p)})
		})
		if first := x.chains[x.chain(lo)]; first != 0 {
			prefetch.Word(&x.slots[first-1])
			walks = append(walks, walk{x, i, first})
		}
	}
	for len(walks) > 0 {
		unfinished := walks[:0]
		for _, w := range walks {
			s := &w.x.slots[w.at-1]
			if token := s.token.Load(); token-lo <= hi-lo {
				v.items = append(v.items, item{token, w.shard<<shardShift | uint64(s.ref())})
			}
			w.at = s.next()
			if w.at != 0 {
				prefetch.Word(&w.x.slots[w.at-1])
				unfinished = append(unfinished, w)
			}
		}
		walks = unfinished
	}
}

// viewToken is View for one token.
func (t *Table) viewToken(token uint64) *View {
	v := &View{t: t}
	i := t.shardOf(token)
	s := &t.shards[i]
	s.mu.Lock()
	s.collectTokenLocked(token, func(p recordRef) {
		v.items = append(v.items, item{token, uint64(i)<<shardShift | uint64(p)})
	})
	s.mu.Unlock()
	v.sort()
	return v
}

// At visits all records of a token, in any order.
func (t *Table) At(token uint64, visit func(r base.Record)) {
	if !t.nonEmpty.Load() {
		return
	}
	s := t.shard(token)
	s.mu.Lock()
	defer s.mu.Unlock()
	slabs := *s.slabs.Load()
	s.collectTokenLocked(token, func(p recordRef) { visit(slabs.recordAt(p)) })
}

// allocItems gives room for n items, and the block from the pool that it is in.
func (t *Table) allocItems(n int) ([]byte, []item) {
	size := t.o.Pool.PieceBytes()
	for size < n*itemBytes {
		size *= 2
	}
	block := t.o.Pool.Get(size)
	return block, unsafe.Slice((*item)(unsafe.Pointer(unsafe.SliceData(block))), n)
}

// Close gives the view's memory back. The view must not be used any more; what
// At gave is the memtable's.
func (v *View) Close() {
	v.items = nil
	if v.block != nil {
		v.t.o.Pool.Put(v.block)
		v.block = nil
	}
}

// linkCost is how many slots in a row are read in the time that it takes to follow a link.
const linkCost = 12

func (s *shard) collectLocked(lo, hi uint64, f func(token uint64, p recordRef)) {
	if s.mu.count == 0 || lo > hi {
		return
	}
	x := s.index.Load()
	x.over.visitRange(lo, hi, func(token uint64, _ []byte, p recordRef) { f(token, p) })
	slots, chains := x.slots, x.chains[x.chain(lo):x.chain(hi)+1]
	links := int64(s.mu.used) * int64(len(chains)) / int64(len(x.chains))
	if x.chain(hi) == len(x.chains)-1 { // which has all system tokens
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
		// One comparison, and first: for a narrow range the processor predicts it.
		if token := slots[i].token.Load(); token-lo <= hi-lo {
			if p := slots[i].ref(); p != 0 {
				f(token, p)
			}
		}
	}
}

// collectTokenLocked is collectLocked for one token. It probes as find does.
func (s *shard) collectTokenLocked(token uint64, f func(p recordRef)) {
	x := s.index.Load()
	mask := uint64(len(x.slots) - 1)
	for i, n := base.Mix(token), 0; n < maxProbe; i, n = i+1, n+1 {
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

// Len is the number of records.
func (v *View) Len() int { return len(v.items) }

// Split gives two views that share v's records: those below token, and the others. Each
// is for one goroutine, and must not be used once v is closed.
func (v *View) Split(token uint64) (below, rest *View) {
	i, _ := slices.BinarySearchFunc(v.items, token, func(it item, token uint64) int { return cmp.Compare(it.token, token) })
	return &View{t: v.t, items: v.items[:i:i]}, &View{t: v.t, items: v.items[i:]}
}

// Token gives that of the i-th record, without a look at it.
func (v *View) Token(i int) uint64 { return v.items[i].token }

// At gives the i-th record; its slices point into the memtable.
func (v *View) At(i int) base.Record {
	if i == 0 {
		for _, it := range v.items[:min(prefetchDistance, len(v.items))] {
			v.prefetch(it)
		}
	}
	if i+prefetchDistance < len(v.items) {
		v.prefetch(v.items[i+prefetchDistance])
	}
	s, p := v.locate(v.items[i])
	return s.recordAt(p)
}

// prefetchDistance is how far ahead of At the records are asked for. They lie all over the memory, and
// the processor fetches them while the caller works on those before.
const prefetchDistance = 8

func (v *View) prefetch(it item) {
	s, p := v.locate(it)
	prefetch.Head(s[p.slab()][p.off():])
}

func (v *View) locate(it item) (slabs, recordRef) {
	return *v.t.shards[it.at>>shardShift].slabs.Load(), recordRef(it.at & (1<<shardShift - 1))
}
