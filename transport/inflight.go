package transport

import (
	"math"
	"sync/atomic"
	"time"
)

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
			expired, remain = expired+n, remain || some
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
