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

// pending holds the calls that wait for a reply: a ring of slots without locks.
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
type pending struct {
	size   uint64 // in slots; a power of two
	blocks []atomic.Pointer[block]
	// used says of each block of slots that it may hold calls. A claim sets it
	// after the slot is filled; the sweeper clears it before it looks. So a
	// block with a call is always marked, and an idle ring costs no scan.
	used []atomic.Bool
	next atomic.Uint64
	// full spares claims their probes while a peer is silent. It is set before a search that
	// may fail and cleared after a slot is freed, so it stays only if no slot was.
	full atomic.Bool
}

type block [blockSlots]slot

type slot struct {
	id       atomic.Uint64
	deadline atomic.Int64 // nanoseconds since the start of the Mux
	tag      uint64
	c        Completion
	_        [24]byte // neighbours are claimed by other cores
}

const (
	claiming   = math.MaxUint64
	blockSlots = 64
	// maxProbes is how many slots, evenly spread, a claim finds taken before it
	// calls the ring full.
	maxProbes = 64
)

// newPending gives a ring of at least n slots.
func newPending(n int) *pending {
	size := 1
	for size < n {
		size <<= 1
	}
	blocks := (size + blockSlots - 1) / blockSlots
	p := &pending{size: uint64(size), blocks: make([]atomic.Pointer[block], blocks), used: make([]atomic.Bool, blocks)}
	p.blocks[0].Store(new(block))
	return p
}

// slot gives the slot of an id, or nil if its block was never made.
func (p *pending) slot(id uint64) *slot {
	i := id & (p.size - 1)
	if b := p.blocks[i/blockSlots].Load(); b != nil {
		return &b[i%blockSlots]
	}
	return nil
}

// extend gives an id with a slot in place of one without. Only the first probe may skip: the
// first block also looks idle while it is swept.
func (p *pending) extend(id uint64, first bool) (uint64, *slot) {
	if first && !p.used[0].Load() {
		id = p.next.Add(p.size - id%p.size)
	}
	if p.slot(id) == nil {
		p.blocks[id%p.size/blockSlots].CompareAndSwap(nil, new(block))
	}
	return id, p.slot(id)
}

// claim stores a call and gives its id, or false when the ring is full.
func (p *pending) claim(c Completion, tag uint64, deadline int64) (uint64, bool) {
	if p.full.Load() {
		return 0, false
	}
	if id, ok := p.search(c, tag, deadline); ok {
		return id, true
	}
	p.full.Store(true)
	id, ok := p.search(c, tag, deadline)
	if ok {
		p.full.Store(false)
	}
	return id, ok
}

// search is claim by a bounded number of probes.
func (p *pending) search(c Completion, tag uint64, deadline int64) (uint64, bool) {
	mask := p.size - 1
	leap := max(1, p.size/maxProbes)
	for i := range min(maxProbes, p.size) {
		step := leap
		if i == 0 {
			step = 1
		}
		id := p.next.Add(step)
		s := p.slot(id)
		if s == nil {
			id, s = p.extend(id, i == 0)
		}
		if !s.id.CompareAndSwap(0, claiming) {
			continue
		}
		s.c = c
		s.tag = tag
		s.deadline.Store(deadline)
		s.id.Store(id)
		if next := p.slot(id + 1); next != nil {
			prefetch.ToWrite(next)
		}
		if u := &p.used[id&mask/blockSlots]; !u.Load() {
			u.Store(true)
		}
		return id, true
	}
	return 0, false
}

// take removes the call with this id; false if it is not, or no longer, here.
func (p *pending) take(id uint64) (c Completion, tag uint64, ok bool) {
	if id == 0 || id == claiming {
		return nil, 0, false
	}
	s := p.slot(id)
	if s == nil || !s.id.CompareAndSwap(id, claiming) {
		return nil, 0, false
	}
	c = s.c
	tag = s.tag
	s.c = nil
	s.id.Store(0)
	if p.full.Load() {
		p.full.Store(false)
	}
	return c, tag, true
}

// expire completes with err every call whose deadline is at or before now. It
// gives their number and whether any call remains. One sweep runs at a time.
func (p *pending) expire(now int64, err error) (expired int, remain bool) {
	for b := range p.used {
		if !p.used[b].Load() {
			continue
		}
		p.used[b].Store(false)
		var live bool
		slots := p.blocks[b].Load()
		for i := range slots {
			s := &slots[i]
			id := s.id.Load()
			if id == 0 {
				continue
			}
			if id == claiming || s.deadline.Load() > now {
				live = true
				continue
			}
			if c, tag, ok := p.take(id); ok {
				c.Complete(tag, nil, err)
				expired++
			}
		}
		if live {
			p.used[b].Store(true)
			remain = true
		}
	}
	return expired, remain
}

// idle reports whether no call is pending.
func (p *pending) idle() bool {
	for b := range p.used {
		if p.used[b].Load() {
			return false
		}
	}
	return true
}

const (
	// A peer gets one more ring of calls for each ringTrip of its round trip, up to 1<<ringBits. So distance
	// does not lower the rate of calls, while a near peer that hangs ties up no more of them.
	ringTrip, ringBits = 20 * time.Millisecond, 2
	// ringShift is where the id of a call has the number of its ring.
	ringShift = 64 - ringBits
)

// inFlight is the calls that are pending at one peer. Its methods are those of a pending.
type inFlight struct {
	rings [1 << ringBits]atomic.Pointer[pending] // each is made when those before it are full
}

func newInFlight(calls int) *inFlight {
	f := new(inFlight)
	f.rings[0].Store(newPending(calls))
	return f
}

func (f *inFlight) claim(c Completion, tag uint64, deadline int64, roundTrip time.Duration) (uint64, bool) {
	for i := range min(1+int(roundTrip/ringTrip), len(f.rings)) {
		if f.rings[i].Load() == nil {
			f.rings[i].CompareAndSwap(nil, newPending(int(f.rings[0].Load().size)))
		}
		id, ok := f.rings[i].Load().claim(c, tag, deadline)
		if ok {
			return uint64(i)<<ringShift | id, true
		}
	}
	return 0, false
}

func (f *inFlight) take(id uint64) (c Completion, tag uint64, ok bool) {
	ring := f.rings[id>>ringShift].Load()
	if ring == nil {
		return nil, 0, false
	}
	return ring.take(id & (1<<ringShift - 1))
}

func (f *inFlight) expire(now int64, err error) (expired int, remain bool) {
	for i := range f.rings {
		if ring := f.rings[i].Load(); ring != nil {
			n, some := ring.expire(now, err)
			expired = expired + n
			remain = remain || some
		}
	}
	return expired, remain
}

func (f *inFlight) idle() bool {
	for i := range f.rings {
		if ring := f.rings[i].Load(); ring != nil && !ring.idle() {
			return false
		}
	}
	return true
}

// fail completes every call with err. A call that is being claimed meanwhile
// may escape; its send fails, and that takes it back.
func (f *inFlight) fail(err error) { f.expire(math.MaxInt64, err) }
