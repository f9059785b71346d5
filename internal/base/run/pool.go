package run

import (
	"runtime"
	"sync"
	"sync/atomic"
)

// CacheLinePad keeps the locks of neighbouring shards in different cache lines.
type CacheLinePad [64]byte

const (
	poolShardsPerCore = 4
	maxPoolShards     = 128
	// A shard that has no free object normally creates one. Once the Pool has reached 1/poolBorrowDivisor of its
	// limit, the shard first tries to borrow an object from another shard. Without borrowing, bursts of calls on
	// different hot keys would eventually grow every shard to the size of the largest burst.
	poolBorrowDivisor = 16
)

// A Pool hands out a limited number of reusable objects. Unlike a sync.Pool it never frees them, and it can list
// those in use. It is sharded, so that calls on different keys rarely take the same lock.
type Pool[T any] struct {
	limit   int64
	make    func(*PoolSlot[T]) *T
	shards  []poolShard[T]
	created atomic.Int64
}

type poolShard[T any] struct {
	sync.Mutex
	slots []*PoolSlot[T] // slots[:inUse] are in use, and the others are free
	inUse int
	_     CacheLinePad
}

// A PoolSlot is an object's permanent place in a Pool.
type PoolSlot[T any] struct {
	object *T
	shard  *poolShard[T]
	index  int // in shard.slots; guarded by the shard's lock
}

// NewPool returns a pool that calls create to make up to limit objects. Each object must store the PoolSlot passed
// to create, because the slot's Release method returns the object to the pool.
func NewPool[T any](limit int, create func(*PoolSlot[T]) *T) *Pool[T] {
	shards := min(poolShardsPerCore*runtime.GOMAXPROCS(0), maxPoolShards)
	return &Pool[T]{limit: int64(limit), make: create, shards: make([]poolShard[T], shards)}
}

// Get returns a free object, or nil if the maximum number is in use. The hash of the call's key selects the shard.
func (p *Pool[T]) Get(keyHash uint64) *T {
	home := int(uint32(keyHash) % uint32(len(p.shards)))
	object := p.shards[home].take()
	if object == nil && p.created.Load() >= p.limit/poolBorrowDivisor {
		for i := 1; object == nil && i < len(p.shards); i++ {
			object = p.shards[(home+i)%len(p.shards)].take()
		}
	}
	if object == nil {
		return p.grow(&p.shards[home])
	}
	return object
}

// grow adds an object to s and returns it for use. It returns nil if the pool has reached its limit.
func (p *Pool[T]) grow(s *poolShard[T]) *T {
	created := p.created.Add(1)
	if created > p.limit {
		p.created.Add(-1)
		return nil
	}
	slot := &PoolSlot[T]{shard: s}
	slot.object = p.make(slot)
	s.Lock()
	defer s.Unlock()
	slot.index = len(s.slots)
	s.slots = append(s.slots, slot)
	s.swapLocked(slot, s.inUse)
	s.inUse++
	return slot.object
}

// AppendInUse appends the objects that are in use to dst. They may be released and reused at any time.
func (p *Pool[T]) AppendInUse(dst []*T) []*T {
	for i := range p.shards {
		s := &p.shards[i]
		s.Lock()
		for _, slot := range s.slots[:s.inUse] {
			dst = append(dst, slot.object)
		}
		s.Unlock()
	}
	return dst
}

// Release returns the slot's object to the pool.
func (slot *PoolSlot[T]) Release() {
	s := slot.shard
	s.Lock()
	s.inUse--
	s.swapLocked(slot, s.inUse)
	s.Unlock()
}

// take returns the shard's most recently released object, or nil if all are in use.
func (s *poolShard[T]) take() (object *T) {
	s.Lock()
	if s.inUse < len(s.slots) {
		object = s.slots[s.inUse].object
		s.inUse++
	}
	s.Unlock()
	return object
}

// swapLocked exchanges slot with the slot at the given index.
func (s *poolShard[T]) swapLocked(slot *PoolSlot[T], index int) {
	other := s.slots[index]
	other.index = slot.index
	s.slots[other.index] = other
	slot.index = index
	s.slots[index] = slot
}
