package transport

import (
	"math"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/prefetch"
)

// Completion is told how a call ended.
type Completion interface {
	// Complete is called once per call, on the connection's reader or the
	// sweeper, with the tag given to Call. It must not block. The memory of
	// reply is reused when it returns. The error is nil or wraps ErrDeadline,
	// ErrClosed, ErrDown (nothing was sent after all) or a *RemoteError.
	Complete(tag uint64, reply []byte, err error)
}

// callRing holds the calls that wait for a reply: a ring of slots without locks.
//
// A call draws the next id and claims the slot id mod size. If an older call
// still sits there, it leaps ahead: calls that hang were mostly made together and
// sit side by side. So they cost the others nothing. Ids are never used twice: a
// reply that comes after its call was given up finds another id in the slot and
// is dropped.
//
// A slot is free (id 0), claiming (being filled or emptied by the goroutine
// that set this) or holds the call with that id:
//
//	free -> claiming -> id -> claiming -> free
//
// Whoever moves it from id to claiming owns the call and completes it.
//
// Most peers of a large cluster get few calls. So a block of slots is made when a
// call first needs it, and while the first block is idle ids skip the missing ones.
type callRing struct {
	size   uint64 // in slots; a power of two
	blocks []atomic.Pointer[slotBlock]
	// used says of each block of slots that it may hold calls. A claim sets it
	// after the slot is filled; the sweeper clears it before it looks. So a
	// block with a call is always marked, and an idle ring costs no scan.
	used []atomic.Bool
	next atomic.Uint64
	// full spares claims their probes while a peer is silent. It is set before a search that
	// may fail and cleared after a slot is freed, so it stays only if no slot was.
	full atomic.Bool
}

type slotBlock [blockSlots]callSlot

type callSlot struct {
	id       atomic.Uint64
	deadline atomic.Int64 // nanoseconds since the start of the Mux
	tag      uint64
	c        Completion
	_        [24]byte // neighbours are claimed by other cores
}

const (
	slotLocked = math.MaxUint64
	blockSlots = 64
	// maxProbes is how many slots, evenly spread, a claim finds taken before it
	// calls the ring full.
	maxProbes = 64
)

// newCallRing gives a ring of at least n slots.
func newCallRing(n int) *callRing {
	size := 1
	for size < n {
		size <<= 1
	}
	blocks := (size + blockSlots - 1) / blockSlots
	p := &callRing{size: uint64(size), blocks: make([]atomic.Pointer[slotBlock], blocks), used: make([]atomic.Bool, blocks)}
	p.blocks[0].Store(new(slotBlock))
	return p
}

// slot gives the slot of an id, or nil if its block was never made.
func (r *callRing) slot(id uint64) *callSlot {
	i := id & (r.size - 1)
	if b := r.blocks[i/blockSlots].Load(); b != nil {
		return &b[i%blockSlots]
	}
	return nil
}

// ensureSlot gives an id with a slot in place of one without. Only the first probe may skip: the
// first block also looks idle while it is swept.
func (r *callRing) ensureSlot(id uint64, firstProbe bool) (uint64, *callSlot) {
	if firstProbe && !r.used[0].Load() {
		id = r.next.Add(r.size - id%r.size)
	}
	if r.slot(id) == nil {
		r.blocks[id%r.size/blockSlots].CompareAndSwap(nil, new(slotBlock))
	}
	return id, r.slot(id)
}

// claim stores a call and gives its id, or false when the ring is full.
func (r *callRing) claim(c Completion, tag uint64, deadline int64) (uint64, bool) {
	if r.full.Load() {
		return 0, false
	}
	if id, ok := r.probeAndClaim(c, tag, deadline); ok {
		return id, true
	}
	r.full.Store(true)
	id, ok := r.probeAndClaim(c, tag, deadline)
	if ok {
		r.full.Store(false)
	}
	return id, ok
}

// probeAndClaim is claim by a bounded number of probes.
func (r *callRing) probeAndClaim(c Completion, tag uint64, deadline int64) (uint64, bool) {
	mask := r.size - 1
	leap := max(1, r.size/maxProbes)
	for i := range min(maxProbes, r.size) {
		step := leap
		if i == 0 {
			step = 1
		}
		id := r.next.Add(step)
		s := r.slot(id)
		if s == nil {
			id, s = r.ensureSlot(id, i == 0)
		}
		if !s.id.CompareAndSwap(0, slotLocked) {
			continue
		}
		s.c = c
		s.tag = tag
		s.deadline.Store(deadline)
		s.id.Store(id)
		if next := r.slot(id + 1); next != nil {
			prefetch.ToWrite(next)
		}
		if u := &r.used[id&mask/blockSlots]; !u.Load() {
			u.Store(true)
		}
		return id, true
	}
	return 0, false
}

// take removes the call with this id; false if it is not, or no longer, here.
func (r *callRing) take(id uint64) (c Completion, tag uint64, ok bool) {
	if id == 0 || id == slotLocked {
		return nil, 0, false
	}
	s := r.slot(id)
	if s == nil || !s.id.CompareAndSwap(id, slotLocked) {
		return nil, 0, false
	}
	c = s.c
	tag = s.tag
	s.c = nil
	s.id.Store(0)
	if r.full.Load() {
		r.full.Store(false)
	}
	return c, tag, true
}

// expire completes with err every call whose deadline is at or before now. It
// gives their number and whether any call remains. One sweep runs at a time.
func (r *callRing) expire(now int64, err error) (expired int, remain bool) {
	for b := range r.used {
		if !r.used[b].Load() {
			continue
		}
		r.used[b].Store(false)
		var live bool
		slots := r.blocks[b].Load()
		for i := range slots {
			s := &slots[i]
			id := s.id.Load()
			if id == 0 {
				continue
			}
			if id == slotLocked || s.deadline.Load() > now {
				live = true
				continue
			}
			if c, tag, ok := r.take(id); ok {
				c.Complete(tag, nil, err)
				expired++
			}
		}
		if live {
			r.used[b].Store(true)
			remain = true
		}
	}
	return expired, remain
}

// isIdle reports whether no call is pending.
func (r *callRing) isIdle() bool {
	for b := range r.used {
		if r.used[b].Load() {
			return false
		}
	}
	return true
}

const (
	// A peer gets one more ring of calls for each roundTripPerRing of its round trip, up to 1<<ringBits. So distance
	// does not lower the rate of calls, while a near peer that hangs ties up no more of them.
	roundTripPerRing, ringBits = 20 * time.Millisecond, 2
	// ringShift is where the id of a call has the number of its ring.
	ringShift = 64 - ringBits
)

// pendingCalls is the calls that are pending at one peer. Its methods are those of a pending.
type pendingCalls struct {
	rings [1 << ringBits]atomic.Pointer[callRing] // each is made when those before it are full
}

func newPendingCalls(calls int) *pendingCalls {
	f := new(pendingCalls)
	f.rings[0].Store(newCallRing(calls))
	return f
}

func (p *pendingCalls) claim(c Completion, tag uint64, deadline int64, roundTrip time.Duration) (uint64, bool) {
	for i := range min(1+int(roundTrip/roundTripPerRing), len(p.rings)) {
		if p.rings[i].Load() == nil {
			p.rings[i].CompareAndSwap(nil, newCallRing(int(p.rings[0].Load().size)))
		}
		id, ok := p.rings[i].Load().claim(c, tag, deadline)
		if ok {
			return uint64(i)<<ringShift | id, true
		}
	}
	return 0, false
}

func (p *pendingCalls) take(id uint64) (c Completion, tag uint64, ok bool) {
	ring := p.rings[id>>ringShift].Load()
	if ring == nil {
		return nil, 0, false
	}
	return ring.take(id & (1<<ringShift - 1))
}

func (p *pendingCalls) expire(now int64, err error) (expired int, remain bool) {
	for i := range p.rings {
		if ring := p.rings[i].Load(); ring != nil {
			n, some := ring.expire(now, err)
			expired = expired + n
			remain = remain || some
		}
	}
	return expired, remain
}

func (p *pendingCalls) isIdle() bool {
	for i := range p.rings {
		if ring := p.rings[i].Load(); ring != nil && !ring.isIdle() {
			return false
		}
	}
	return true
}

// failAll completes every call with err. A call that is being claimed meanwhile
// may escape; its send fails, and that takes it back.
func (p *pendingCalls) failAll(err error) { p.expire(math.MaxInt64, err) }
