package memtable

import (
	"bytes"
	"math/bits"
	"sync/atomic"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/vclock"
)

// MaxShards is the maximum value of Options.Shards.
const MaxShards = 64

// The slab size is proportional to the memtable's size, within these limits.
const (
	maxSlabBytes = 256 << 10
	minSlabBytes = 512
)

// smallSlabs is the number of smaller slabs that a shard allocates before it reaches maxSlabBytes.
const smallSlabs = 6

// The index of a new memtable takes at most 1/initialIndexDivisor of Options.Bytes.
const initialIndexDivisor = 4

// Options configures a memtable.
type Options struct {
	// Shards is the number of locks, a power of two up to MaxShards.
	Shards int
	// Bytes is the size at which IsFull returns true.
	Bytes int64
	// Keys is the expected number of keys, such as the previous memtable's count, or 0 if it is unknown. It is used
	// to presize the index.
	Keys int
	// Pool provides the memtable's memory.
	Pool *offheap.Pool
	// Join merges two records for the same key when either is causal or their dots (write IDs) are equal. It is
	// called without a lock and must not retain its arguments.
	Join func(a, b base.Record) base.Record
}

// A Table is a memtable. It is safe for concurrent use.
//
// Its records live outside the Go heap. Invariant: callers ensure that Free is not called while Get, Apply, View or
// Cursor is running, or while their results are in use.
type Table struct {
	o      Options
	shift  uint
	shards []shard
	// nonEmpty is set just before the first record is published.
	nonEmpty atomic.Bool
	arena    arena

	// sortCache is nil until cursors need it. It changes only while a shard's lock is held.
	sortCache atomic.Pointer[sortCache]
	// wastedSortWork counts the items that cursors sorted but never read. When the count is high enough, a cursor
	// builds a new sortCache and resets the count.
	wastedSortWork atomic.Int64

	writers atomic.Int64
	frozen  atomic.Bool
}

// New returns an empty memtable.
func New(o Options) *Table {
	t := &Table{o: o, shards: make([]shard, o.Shards), arena: arena{pool: o.Pool}}
	t.shift = uint(64 - bits.TrailingZeros(uint(o.Shards)))
	slab := int(min(max(o.Bytes/256, minSlabBytes), maxSlabBytes)) &^ 7
	slots := firstSlots
	keys := (o.Keys + o.Keys/8) / o.Shards // Add an eighth, because keys are spread unevenly over the shards.
	for slotLimit := int(o.Bytes) / initialIndexDivisor / o.Shards / slotBytes; shouldGrowIndex(keys, slots) && 2*slots <= slotLimit; {
		slots *= 2
	}
	for i := range t.shards {
		t.shards[i].init(slab, slots, &t.arena)
	}
	return t
}

// Free releases the memtable's memory.
func (t *Table) Free() {
	for i := range t.shards {
		t.shards[i].free()
	}
	t.arena.free()
	t.sortCache.Store(nil)
}

func (t *Table) shard(token uint64) *shard { return &t.shards[t.shardOf(token)] }

func (t *Table) shardOf(token uint64) uint64 { return base.MixToken(token) >> t.shift }

// Get returns the record for a key. Its slices point into the memtable and stay unchanged until Free.
func (t *Table) Get(token uint64, key []byte) (r base.Record, found bool) {
	if !t.nonEmpty.Load() {
		return base.Record{}, false // Avoid a CPU cache miss on an empty index.
	}
	m, p := t.shard(token).find(token, key)
	if p == 0 {
		return base.Record{}, false
	}
	m.decodeRecord(p, &r)
	return r, true
}

// Apply merges a copy of r into the memtable. If the memtable already held a newer write for the key, Apply returns
// that write's dot (its ID).
func (t *Table) Apply(r *base.Record) (newer vclock.Dot) {
	if !t.nonEmpty.Load() {
		t.nonEmpty.Store(true)
	}
	s := t.shard(r.Token)
	x := s.index.Load()
	prefetch.ForWrite(&x.chains[x.chainIndexForToken(r.Token)])
	base.SpinThenLock(&s.mu.Mutex)
	if s.mu.maxDot.Less(r.Max) {
		s.mu.maxDot = r.Max
	}
	for precopied := s.copyRecordSpeculativelyLocked(r); ; precopied = false {
		m, p := s.find(r.Token, r.Key)
		if p == 0 {
			t.putLocked(s, r, precopied)
			s.mu.count++
			s.mu.systemKeys += 1 - oneIfUserKey(r)
			s.mu.liveKeyDelta += 2*oneIfUserKeyWithValue(r) - oneIfUserKey(r)
			break
		}
		var old base.Record
		m.decodeRecord(p, &old)
		if r.Max.Less(old.Max) {
			newer = old.Max
		}
		if old.Kind != base.Causal && r.Kind != base.Causal && old.Max != r.Max {
			if newer.IsZero() {
				s.mu.liveKeyDelta += oneIfUserKeyWithValue(r) - oneIfUserKeyWithValue(&old)
				t.putLocked(s, r, precopied)
			}
			break
		}
		// Merge without the lock, and retry if another writer replaces the record meanwhile.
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

// putLocked copies r into s and makes it the current record for its key. s.mu must be held.
func (t *Table) putLocked(s *shard, r *base.Record, precopied bool) {
	p := s.writeLocked(r, precopied)
	s.indexRecordLocked(p)
	t.addToSortCacheLocked(r.Token, p)
}

func sameRecord(a, b *base.Record) bool {
	return a.Kind == b.Kind && a.Max == b.Max && a.Min == b.Min && a.Deadline == b.Deadline && bytes.Equal(a.Value, b.Value)
}

// Bytes returns the memtable's memory usage.
func (t *Table) Bytes() int64 { return t.arena.bytes.Load() }

// IsFull reports whether the memtable has reached Options.Bytes.
func (t *Table) IsFull() bool { return t.arena.bytes.Load() >= t.o.Bytes }

// Count returns the number of keys.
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

// LiveKeyDelta estimates how much the memtable changes the number of user keys that have a value. A key's first
// record counts as creating the key, or as deleting it if the record is a tombstone.
func (t *Table) LiveKeyDelta() int {
	n := 0
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		n += s.mu.liveKeyDelta
		s.mu.Unlock()
	}
	return n
}

// oneIfUserKey returns 1 if r has a user key, and 0 if it has a system key.
func oneIfUserKey(r *base.Record) int {
	if r.Token >= base.FirstSystemToken {
		return 0
	}
	return 1
}

// oneIfUserKeyWithValue returns 1 if r has a user key and is not a tombstone, and otherwise 0.
func oneIfUserKeyWithValue(r *base.Record) int {
	if r.Kind == base.Tombstone {
		return 0
	}
	return oneIfUserKey(r)
}

// MaxDot returns the highest dot (write ID) of any record applied to the memtable.
func (t *Table) MaxDot() (top vclock.Dot) {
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

// BeginWrite registers a writer before it calls Apply. It returns false if the memtable is frozen, in which case
// the writer must use the next memtable.
func (t *Table) BeginWrite() bool {
	t.writers.Add(1)
	return !t.frozen.Load()
}

// EndWrite must follow every BeginWrite, even one that returned false. It reports whether the memtable is frozen
// and this was its last writer.
func (t *Table) EndWrite() bool { return t.writers.Add(-1) == 0 && t.frozen.Load() }

// Freeze makes all later calls to BeginWrite return false.
func (t *Table) Freeze() { t.frozen.Store(true) }

// IsImmutable reports whether the memtable is frozen and all its writers have finished.
func (t *Table) IsImmutable() bool { return t.frozen.Load() && t.writers.Load() == 0 }

// PrefetchSlot issues a CPU prefetch for the token's first index slot.
func (t *Table) PrefetchSlot(token uint64) {
	if t.nonEmpty.Load() {
		x := t.shard(token).index.Load()
		prefetch.ForRead(&x.slots[base.MixToken(token)&uint64(len(x.slots)-1)])
	}
}

// PrefetchRecord issues a CPU prefetch for the token's record. It reads the index, so call PrefetchSlot first.
func (t *Table) PrefetchRecord(token uint64) {
	if !t.nonEmpty.Load() {
		return
	}
	s := t.shard(token)
	x := s.index.Load()
	for i, n := base.MixToken(token), 0; n < maxProbe; i, n = i+1, n+1 {
		slot := &x.slots[i&uint64(len(x.slots)-1)]
		switch p := slot.ref(); {
		case p == 0:
			return
		case slot.token.Load() == token:
			prefetch.FirstCacheLines((*s.slabs.Load())[p.slab()][p.off():])
			return
		}
	}
}
