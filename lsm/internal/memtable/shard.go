package memtable

import (
	"bytes"
	"math"
	"sync"
	"sync/atomic"
	"unsafe"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/vclock"
)

const (
	firstSlots = 16
	slotBytes  = 16
	// maxProbe bounds the slots that one lookup looks at. At 60 % full most find
	// theirs among the first four; 32 are rarely all taken.
	maxProbe = 32
	// chainSlots is the number of slots for which there is one chain.
	chainSlots = 16
	// maxSlots is the largest index whose links fit beside a ref. It takes 512 MiB.
	maxSlots = 1 << (63 - refBits)
)

// A slot is free while its ref is 0. Its token is set before its ref.
type slot struct {
	token atomic.Uint64
	word  atomic.Uint64 // next << refBits | ref
}

// A slotLink is the number of a slot plus 1; 0 is none.
type slotLink uint32

func (t *slot) ref() recordRef                 { return recordRef(t.word.Load() & (1<<refBits - 1)) }
func (t *slot) next() slotLink                 { return slotLink(t.word.Load() >> refBits) }
func (t *slot) set(p recordRef, next slotLink) { t.word.Store(uint64(next)<<refBits | uint64(p)) }

// An index finds refs. It is replaced as a whole when it grows. The memory of
// the slots is the arena's: readers may be in those of an index that was replaced.
//
// Invariant: slots are never freed, and a key is in the overflow only if all
// slots it could use are taken. So a free slot ends a search.
type index struct {
	slots []slot // a power of two
	over  *overflowList
	// chains link the taken slots of equal ranges of tokens. The shard's lock guards them.
	chains []slotLink
}

// chain is the number of the chain that a token belongs to.
func (x *index) chain(token uint64) int { return int(token >> 32 * uint64(len(x.chains)) >> 32) }

type shard struct {
	// What readers use. Invariant: slabs hold what index refers to; so readers
	// load index first, writers store slabs first.
	index atomic.Pointer[index]
	slabs atomic.Pointer[slabs]

	mu struct {
		sync.Mutex
		used         int        // slots taken
		slabFree     int        // bytes free in the last slab
		count        int        // keys
		systemKeys   int        // those of them with system tokens
		liveKeyDelta int        // see Table.Balance
		maxDot       vclock.Dot // the highest ever applied
	}
	slabBytes int
	arena     *arena   // of the whole memtable
	_         [64]byte // shards are locked by different cores
}

func (s *shard) init(slabBytes, slots int, a *arena) {
	s.slabBytes = slabBytes
	s.arena = a
	s.index.Store(newIndex(a, slots))
	s.slabs.Store(&slabs{})
}

// free makes a use of the shard after it panic.
func (s *shard) free() {
	s.index.Store(nil)
	s.slabs.Store(nil)
}

func newIndex(a *arena, slots int) *index {
	b := a.alloc(slots * slotBytes)
	clear(b)
	x := &index{slots: unsafe.Slice((*slot)(unsafe.Pointer(unsafe.SliceData(b))), slots), over: newOverflow()}
	x.chains = make([]slotLink, slots/chainSlots) // in the arena they would break up its pieces
	a.addHeapBytes(4 * len(x.chains))
	return x
}

// shouldGrowIndex reports whether a key more is too many for so many slots.
func shouldGrowIndex(used, slots int) bool { return 5*used >= 3*slots }

// find gives the ref of a key, 0 when there is none.
func (s *shard) find(token uint64, key []byte) (slabs, recordRef) {
	x := s.index.Load()
	mask := uint64(len(x.slots) - 1)
	for i, n := base.Mix(token), 0; n < maxProbe; i, n = i+1, n+1 {
		t := &x.slots[i&mask]
		p := t.ref()
		if p == 0 {
			return nil, 0
		}
		if t.token.Load() != token {
			continue
		}
		m := *s.slabs.Load()
		if _, k := m.keyAt(p); bytes.Equal(k, key) {
			return m, p
		}
	}
	if n := x.over.find(token, key, nil); n != nil {
		p := recordRef(n.ref.Load())
		return *s.slabs.Load(), p
	}
	return nil, 0
}

// precopyLocked copies a plain record to where writeLocked would, if the slab has room, and
// does not take that room yet. The processor then fetches the lines of the slab while it waits
// for that of the index, not afterwards.
func (s *shard) precopyLocked(r *base.Record) bool {
	if r.Kind == base.Causal || s.mu.slabFree < recordBytes(r) {
		return false
	}
	all := *s.slabs.Load()
	last := all[len(all)-1]
	encodeRecord(last[len(last)-s.mu.slabFree:], r)
	return true
}

// writeLocked copies r into a slab, unless it was just drafted.
func (s *shard) writeLocked(r *base.Record, precopied bool) recordRef {
	n := recordBytes(r)
	all := *s.slabs.Load()
	if s.mu.slabFree < n {
		// A record that is larger than a slab gets one of its own.
		grown := append(all[:len(all):len(all)], s.arena.alloc(max(n, s.nextSlabBytes(len(all)))))
		s.mu.slabFree = len(grown[len(grown)-1])
		s.slabs.Store(&grown)
		all = grown
	}
	last := len(all) - 1
	off := len(all[last]) - s.mu.slabFree
	if !precopied {
		encodeRecord(all[last][off:off+n], r)
	}
	s.mu.slabFree -= min((n+7)&^7, s.mu.slabFree)
	prefetch.ToAppend(all[last][:off+n], n)
	return makeRef(last, off)
}

// nextSlabBytes is the size of the slab that follows so many. The first ones double, or a few keys
// would take a whole slab in each shard.
func (s *shard) nextSlabBytes(slabs int) int {
	if slabs >= smallSlabs {
		return s.slabBytes
	}
	return min(maxSlabBytes>>(smallSlabs-slabs), s.slabBytes)
}

// setLocked points the key of the record at p to it.
func (s *shard) setLocked(p recordRef) {
	x := s.index.Load()
	if shouldGrowIndex(s.mu.used, len(x.slots)) && len(x.slots) < maxSlots {
		x = s.growLocked(x)
	}
	m := *s.slabs.Load()
	token, _ := m.keyAt(p)
	nodes := x.over.n
	if x.set(m, token, p) {
		s.mu.used++
	} else if x.over.n > nodes {
		s.arena.addHeapBytes(nodeBytes)
	}
}

// set points the key of the record at p to it and reports whether that took a free slot.
// For a new token it need not look at the record.
func (x *index) set(m slabs, token uint64, p recordRef) bool {
	mask := uint64(len(x.slots) - 1)
	for i, n := base.Mix(token), 0; n < maxProbe; i, n = i+1, n+1 {
		t := &x.slots[i&mask]
		old := t.ref()
		if old == 0 {
			t.token.Store(token)
			first := &x.chains[x.chain(token)]
			t.set(p, *first)
			*first = slotLink(i&mask + 1)
			return true
		}
		if t.token.Load() != token {
			continue
		}
		_, key := m.keyAt(p)
		if _, k := m.keyAt(old); bytes.Equal(k, key) {
			t.set(p, t.next())
			return false
		}
	}
	_, key := m.keyAt(p)
	x.over.set(token, key, p)
	return false
}

// growLocked publishes an index of twice the size.
func (s *shard) growLocked(old *index) *index {
	x := newIndex(s.arena, 2*len(old.slots))
	m := *s.slabs.Load()
	s.mu.used = 0
	move := func(token uint64, _ []byte, p recordRef) {
		if x.set(m, token, p) {
			s.mu.used++
		}
	}
	for i := range old.slots {
		if p := old.slots[i].ref(); p != 0 {
			move(old.slots[i].token.Load(), nil, p)
		}
	}
	old.over.visitRange(0, math.MaxUint64, move)
	s.index.Store(x)
	return x
}
