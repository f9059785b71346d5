package memtable

import (
	"bytes"
	"sync/atomic"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/vclock"
)

// MaxShards bounds Options.Shards.
const MaxShards = 64

// Slabs are this large unless the memtable itself is small.
const (
	maxSlabBytes = 256 << 10
	minSlabBytes = 512
)

// smallSlabs is how many slabs of a shard come before the first of maxSlabBytes.
const smallSlabs = 6

// initialIndexDivisor bounds what an index takes before anything is in it: this part of
// the memtable.
const initialIndexDivisor = 4

// Options shape a memtable.
type Options struct {
	// Shards is the number of locks, a power of two up to MaxShards.
	Shards int
	// Bytes is when Full begins to say so.
	Bytes int64
	// Keys is how many there may be, say those of the memtable before: then the
	// index need not grow. 0: unknown.
	Keys int
	// Pool is where the memory comes from.
	Pool *offheap.Pool
	// Join joins two records of one key of which one is causal or whose dots
	// are equal. It is called without a lock and must not keep its arguments.
	Join func(a, b base.Record) base.Record
}

// A Table is a memtable. All methods are for any goroutine.
//
// Its records lie outside the Go heap. Invariant: whoever calls Get, Apply, View or
// Cursor, or holds what they gave, sees to it that Free was not called yet.
type Table struct {
	o        Options
	shift    uint
	shards   []shard
	nonEmpty atomic.Bool // there may be a record; set before the first is published
	arena    arena

	sortCache      atomic.Pointer[sortCache] // nil unless cursors need one; it changes under a shard's lock
	wastedSortWork atomic.Int64              // items that cursors have sorted and not read, since it was made

	writers atomic.Int64
	frozen  atomic.Bool
}

// New returns an empty memtable.
func New(o Options) *Table {
	t := &Table{o: o, shards: make([]shard, o.Shards), arena: arena{pool: o.Pool}}
	t.shift = 64
	for n := o.Shards; n > 1; n /= 2 {
		t.shift--
	}
	slab := int(min(max(o.Bytes/256, minSlabBytes), maxSlabBytes)) &^ 7
	slots := firstSlots
	keys := (o.Keys + o.Keys/8) / o.Shards // some shards get more than others
	for slotLimit := int(o.Bytes) / initialIndexDivisor / o.Shards / slotBytes; shouldGrowIndex(keys, slots) && 2*slots <= slotLimit; {
		slots *= 2
	}
	for i := range t.shards {
		t.shards[i].init(slab, slots, &t.arena)
	}
	return t
}

// Free gives the memory back.
func (t *Table) Free() {
	for i := range t.shards {
		t.shards[i].free()
	}
	t.arena.free()
	t.sortCache.Store(nil)
}

func (t *Table) shard(token uint64) *shard { return &t.shards[t.shardOf(token)] }

func (t *Table) shardOf(token uint64) uint64 { return base.Mix(token) >> t.shift }

// Get gives the record of a key; its slices point into the memtable, and do not
// change until Free.
func (t *Table) Get(token uint64, key []byte) (base.Record, bool) {
	if !t.nonEmpty.Load() {
		return base.Record{}, false // and no line of an index that is empty
	}
	m, p := t.shard(token).find(token, key)
	if p == 0 {
		return base.Record{}, false
	}
	return m.recordAt(p), true
}

// Apply joins a copy of r into the memtable. It returns the highest dot held
// for the key before, if that is above r's own.
func (t *Table) Apply(r *base.Record) (newer vclock.Dot) {
	if !t.nonEmpty.Load() {
		t.nonEmpty.Store(true)
	}
	s := t.shard(r.Token)
	x := s.index.Load()
	prefetch.ToWrite(&x.chains[x.chain(r.Token)])
	base.Lock(&s.mu.Mutex)
	if s.mu.maxDot.Less(r.Max) {
		s.mu.maxDot = r.Max
	}
	for precopied := s.precopyLocked(r); ; precopied = false {
		m, p := s.find(r.Token, r.Key)
		if p == 0 {
			t.putLocked(s, r, precopied)
			s.mu.count++
			s.mu.systemKeys += 1 - countIfUserKey(r)
			s.mu.liveKeyDelta += 2*countIfUserValue(r) - countIfUserKey(r)
			break
		}
		old := m.recordAt(p)
		if r.Max.Less(old.Max) {
			newer = old.Max
		}
		if old.Kind != base.Causal && r.Kind != base.Causal && old.Max != r.Max {
			if newer.IsZero() {
				s.mu.liveKeyDelta += countIfUserValue(r) - countIfUserValue(&old)
				t.putLocked(s, r, precopied)
			}
			break
		}
		s.mu.Unlock()
		j := t.o.Join(old, *r)
		if sameRecord(&j, &old) {
			return newer
		}
		s.mu.Lock()
		if _, now := s.find(r.Token, r.Key); now == p {
			t.putLocked(s, &j, false)
			break
		}
	}
	s.mu.Unlock()
	return newer
}

// putLocked makes a copy of r the record of its key in a shard, whose lock is held.
func (t *Table) putLocked(s *shard, r *base.Record, precopied bool) {
	p := s.writeLocked(r, precopied)
	s.setLocked(p)
	t.addToSortCacheLocked(r.Token, p)
}

func sameRecord(a, b *base.Record) bool {
	return a.Kind == b.Kind && a.Max == b.Max && a.Min == b.Min && a.Deadline == b.Deadline && bytes.Equal(a.Value, b.Value)
}

// Bytes is the memory held.
func (t *Table) Bytes() int64 { return t.arena.bytes.Load() }

// Full reports whether the memtable has reached its size.
func (t *Table) Full() bool { return t.arena.bytes.Load() >= t.o.Bytes }

// Count is the number of keys.
func (t *Table) Count() int {
	n := 0
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		n += s.mu.count
		s.mu.Unlock()
	}
	return n
}

// Balance is by about how much the memtable changes the number of keys that have a value, those
// of system tokens aside. The first record of a key counts as its beginning, or if it is a
// tombstone as its end.
func (t *Table) Balance() int {
	n := 0
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		n += s.mu.liveKeyDelta
		s.mu.Unlock()
	}
	return n
}

// countIfUserKey is 1 for the record of a user's key, and values is if that is no tombstone; else 0.
func countIfUserKey(r *base.Record) int {
	if r.Token >= base.FirstSystemToken {
		return 0
	}
	return 1
}

func countIfUserValue(r *base.Record) int {
	if r.Kind == base.Tombstone {
		return 0
	}
	return countIfUserKey(r)
}

// Top is the highest dot of any record that was applied: no record here has one
// above it.
func (t *Table) Top() (top vclock.Dot) {
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		if top.Less(s.mu.maxDot) {
			top = s.mu.maxDot
		}
		s.mu.Unlock()
	}
	return top
}

// Enter announces a writer that will call Apply and then Leave. It reports false
// once the memtable is sealed: the writer goes to the next one.
func (t *Table) Enter() bool {
	t.writers.Add(1)
	return !t.frozen.Load()
}

// Leave ends what Enter began, whatever that reported. It reports whether the
// memtable is sealed and this was the last writer.
func (t *Table) Leave() bool { return t.writers.Add(-1) == 0 && t.frozen.Load() }

// Seal keeps further writers out.
func (t *Table) Seal() { t.frozen.Store(true) }

// Quiet reports whether the memtable is sealed and all writers have left, so
// that it never changes again.
func (t *Table) Quiet() bool { return t.frozen.Load() && t.writers.Load() == 0 }

// PrefetchSlot asks the processor for the part of the index where a token is looked for.
func (t *Table) PrefetchSlot(token uint64) {
	if t.nonEmpty.Load() {
		x := t.shard(token).index.Load()
		prefetch.Word(&x.slots[base.Mix(token)&uint64(len(x.slots)-1)])
	}
}

// PrefetchRecord waits for that part, and asks for the record.
func (t *Table) PrefetchRecord(token uint64) {
	if !t.nonEmpty.Load() {
		return
	}
	s := t.shard(token)
	x := s.index.Load()
	for i, n := base.Mix(token), 0; n < maxProbe; i, n = i+1, n+1 {
		slot := &x.slots[i&uint64(len(x.slots)-1)]
		switch p := slot.ref(); {
		case p == 0:
			return
		case slot.token.Load() == token:
			prefetch.Head((*s.slabs.Load())[p.slab()][p.off():])
			return
		}
	}
}
