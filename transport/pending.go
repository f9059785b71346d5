package transport

import (
	"math"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/prefetch"
)

// A Completion receives the result of a call.
type Completion interface {
	// Complete is called once per call, with the tag that was passed to Peer.Call. It runs on the connection's
	// reader goroutine or on the deadline timer, and must not block. reply is valid only until Complete returns.
	// err is nil or wraps ErrDeadline, ErrClosed, ErrDown (the request was never sent) or a *RemoteError.
	Complete(tag uint64, reply []byte, err error)
}

// A pendingCallRing is a lock-free ring of slots for the calls that await a reply.
//
// A call takes the next ID and claims the slot at ID mod size. If an older call still occupies the slot, the new
// call skips far ahead, because stuck calls were usually made together and occupy adjacent slots. Stuck calls thus
// do not slow down others. IDs are never reused, so a reply that arrives after its call has expired finds a
// different ID in the slot, and is dropped.
//
// A slot is free (ID 0), is locked by the goroutine that is filling or emptying it, or holds the call with its ID:
//
//	free -> slotLocked -> id -> slotLocked -> free
//
// The goroutine that changes a slot from an ID to slotLocked owns the call and must complete it.
//
// Most peers of a large cluster get few calls, so slots are allocated on demand, in blocks. If the first block is
// empty, a call wraps around to it early instead of allocating another block.
type pendingCallRing struct {
	size   uint64 // number of slots; a power of two
	blocks []atomic.Pointer[callSlotBlock]
	// used has a flag for each block of slots that may hold calls. The scan for timeouts skips the other blocks. To
	// avoid missing a concurrent call, the scan clears the flag before reading a block, and addCall sets it after
	// filling a slot.
	used []atomic.Bool
	next atomic.Uint64
	// full is set while the ring has no free slot, so that calls to an unresponsive peer fail without a search.
	// Freeing a slot clears the flag. After setting the flag, addCall searches once more, in case a slot was freed
	// just before.
	full atomic.Bool
}

type callSlotBlock [blockSlots]callSlot

type callSlot struct {
	id       atomic.Uint64
	deadline atomic.Int64 // nanoseconds since the start of the Mux
	tag      uint64
	c        Completion
	_        [24]byte // padding against false sharing
}

const (
	slotLocked = math.MaxUint64
	blockSlots = 64
	// maxProbes is the number of evenly spaced slots that addCall tries before it considers the ring full.
	maxProbes = 64
)

// newPendingCallRing returns a ring with at least n slots.
func newPendingCallRing(n int) *pendingCallRing {
	size := 1
	for size < n {
		size <<= 1
	}
	blocks := (size + blockSlots - 1) / blockSlots
	p := &pendingCallRing{size: uint64(size), blocks: make([]atomic.Pointer[callSlotBlock], blocks), used: make([]atomic.Bool, blocks)}
	p.blocks[0].Store(new(callSlotBlock))
	return p
}

// slot returns the slot for id, or nil if its block has not been allocated.
func (r *pendingCallRing) slot(id uint64) *callSlot {
	i := id & (r.size - 1)
	if b := r.blocks[i/blockSlots].Load(); b != nil {
		return &b[i%blockSlots]
	}
	return nil
}

// ensureSlot finds a slot for a new call when the slot for id has not been allocated yet. It either allocates a
// block of slots, or saves that memory by giving the call a later ID, whose slot is at the start of the ring.
func (r *pendingCallRing) ensureSlot(id uint64, isFirstAttempt bool) (callID uint64, slot *callSlot) {
	// Wrap around to the first block of slots if it is marked unused. The scan for timeouts briefly marks even a
	// full block as unused. So wrap only once per call, or the call could spend all its attempts on a full block.
	if isFirstAttempt && !r.used[0].Load() {
		id = r.next.Add(r.size - id%r.size)
	}
	if r.slot(id) == nil {
		r.blocks[id%r.size/blockSlots].CompareAndSwap(nil, new(callSlotBlock))
	}
	return id, r.slot(id)
}

// addCall stores a call and returns its ID. It returns false if the ring is full.
func (r *pendingCallRing) addCall(c Completion, tag uint64, deadline int64) (callID uint64, added bool) {
	if r.full.Load() {
		return 0, false
	}
	if id, ok := r.storeInFreeSlot(c, tag, deadline); ok {
		return id, true
	}
	r.full.Store(true)
	id, ok := r.storeInFreeSlot(c, tag, deadline)
	if ok {
		r.full.Store(false)
	}
	return id, ok
}

// storeInFreeSlot stores a call in the first free slot that it finds within maxProbes attempts.
func (r *pendingCallRing) storeInFreeSlot(c Completion, tag uint64, deadline int64) (callID uint64, stored bool) {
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
			prefetch.ForWrite(next)
		}
		if u := &r.used[id&mask/blockSlots]; !u.Load() {
			u.Store(true)
		}
		return id, true
	}
	return 0, false
}

// takeCall removes and returns the call with the given ID. ok is false if no such call is pending.
func (r *pendingCallRing) takeCall(id uint64) (c Completion, tag uint64, ok bool) {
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

// failExpiredCalls completes with err every call whose deadline is not after now. It returns the number of expired
// calls, and whether other calls are still pending.
func (r *pendingCallRing) failExpiredCalls(now int64, err error) (expired int, callsRemain bool) {
	// When failing all calls, scan even the blocks that are marked unused. A concurrent check for timeouts briefly
	// marks a block unused although it still holds calls.
	failingAll := now == math.MaxInt64
	for b := range r.used {
		if !r.used[b].Load() && !failingAll {
			continue
		}
		slots := r.blocks[b].Load()
		if slots == nil {
			continue
		}
		r.used[b].Store(false)
		var live bool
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
			if c, tag, ok := r.takeCall(id); ok {
				c.Complete(tag, nil, err)
				expired++
			}
		}
		if live {
			r.used[b].Store(true)
			callsRemain = true
		}
	}
	return expired, callsRemain
}

// isIdle reports whether the ring holds no calls. It reads the slots, because the flags in used stay set until the
// next scan for timeouts.
func (r *pendingCallRing) isIdle() bool {
	for b := range r.blocks {
		slots := r.blocks[b].Load()
		if slots == nil {
			continue
		}
		for i := range slots {
			if slots[i].id.Load() != 0 {
				return false
			}
		}
	}
	return true
}

const (
	// roundTripPerRing scales the limit on a peer's pending calls with its distance. The peer may use
	// 1+RTT/roundTripPerRing callRings, up to a fixed maximum. A distant peer needs more calls in flight for the
	// same throughput. A nearby peer keeps a low limit, so that few calls get stuck if it hangs.
	roundTripPerRing = 20 * time.Millisecond
	ringBits         = 2
	// The top ringBits bits of a call ID say which pendingCallRing holds the call. Shifting by ringShift extracts them.
	ringShift = 64 - ringBits
)

// pendingCalls holds the calls that await a reply from one peer. Its methods delegate to one or more callRings.
type pendingCalls struct {
	// Each ring is allocated when all earlier rings are full.
	rings [1 << ringBits]atomic.Pointer[pendingCallRing]
}

func newPendingCalls(capacity int) *pendingCalls {
	f := new(pendingCalls)
	f.rings[0].Store(newPendingCallRing(capacity))
	return f
}

func (p *pendingCalls) addCall(c Completion, tag uint64, deadline int64, roundTrip time.Duration) (callID uint64, added bool) {
	for i := range min(1+int(roundTrip/roundTripPerRing), len(p.rings)) {
		if p.rings[i].Load() == nil {
			p.rings[i].CompareAndSwap(nil, newPendingCallRing(int(p.rings[0].Load().size)))
		}
		id, ok := p.rings[i].Load().addCall(c, tag, deadline)
		if ok {
			return uint64(i)<<ringShift | id, true
		}
	}
	return 0, false
}

func (p *pendingCalls) takeCall(id uint64) (c Completion, tag uint64, ok bool) {
	ring := p.rings[id>>ringShift].Load()
	if ring == nil {
		return nil, 0, false
	}
	return ring.takeCall(id & (1<<ringShift - 1))
}

func (p *pendingCalls) failExpiredCalls(now int64, err error) (expired int, callsRemain bool) {
	for i := range p.rings {
		if ring := p.rings[i].Load(); ring != nil {
			n, some := ring.failExpiredCalls(now, err)
			expired = expired + n
			callsRemain = callsRemain || some
		}
	}
	return expired, callsRemain
}

func (p *pendingCalls) isIdle() bool {
	for i := range p.rings {
		if ring := p.rings[i].Load(); ring != nil && !ring.isIdle() {
			return false
		}
	}
	return true
}

// failAll completes every pending call with err after the connection has closed. It may miss a call that is being
// registered concurrently. Peer.Call removes such a call itself when sending fails.
func (p *pendingCalls) failAll(err error) { p.failExpiredCalls(math.MaxInt64, err) }
