package transport

import (
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPendingFullNeverSpins(t *testing.T) {
	p := newPendingCallRing(4096)
	for i := range 4096 {
		id, ok := p.addCall(nil, 0, 0)
		require.True(t, ok, "slot %d of 4096", i)
		require.EqualValues(t, i+1, id)
	}
	before := p.next.Load()
	_, ok := p.addCall(nil, 0, 0)
	require.False(t, ok)
	require.LessOrEqual(t, p.next.Load()-before, uint64(2*4096), "a bounded number of probes")

	before = p.next.Load()
	_, ok = p.addCall(nil, 0, 0)
	require.False(t, ok)
	require.Equal(t, before, p.next.Load(), "and none while nothing is freed")
	for id := range uint64(blockSlots) {
		p.takeCall(id + 1)
	}
	_, ok = p.addCall(nil, 0, 0)
	require.True(t, ok)
}

func TestPendingStaysSmallForFewCalls(t *testing.T) {
	p, last := newPendingCallRing(4096), uint64(0)
	for range 5000 {
		id, ok := p.addCall(nil, 0, 0)
		require.True(t, ok)
		require.Greater(t, id, last)
		_, _, ok = p.takeCall(id + blockSlots)
		require.False(t, ok)
		_, _, ok = p.takeCall(id)
		require.True(t, ok)
		p.failExpiredCalls(0, nil)
		last = id
	}
	for i := 1; i < len(p.blocks); i++ {
		require.Nil(t, p.blocks[i].Load())
	}
}

// The sweeper may stand still while the first block looks idle.
func TestPendingClaimDuringSweep(t *testing.T) {
	p := newPendingCallRing(4096)
	for range 2 * blockSlots {
		p.used[0].Store(false)
		_, ok := p.addCall(nil, 0, 0)
		require.True(t, ok)
	}
}

// Calls that hang, alone or side by side, are passed over.
func TestPendingStuckSlots(t *testing.T) {
	p := newPendingCallRing(256)
	done := completion(func(uint64, []byte, error) {})
	for range 100 { // hang for ever
		_, ok := p.addCall(done, 0, 0)
		require.True(t, ok)
	}
	for range 10000 {
		id, ok := p.addCall(done, 7, 0)
		require.True(t, ok)
		_, tag, ok := p.takeCall(id)
		require.True(t, ok)
		require.EqualValues(t, 7, tag)
	}
}

func TestPendingTakesOnce(t *testing.T) {
	p := newPendingCallRing(8)
	done := completion(func(uint64, []byte, error) {})
	id, _ := p.addCall(done, 1, 0)
	_, _, ok := p.takeCall(id + 8) // the same slot, another call
	require.False(t, ok)
	_, _, ok = p.takeCall(id)
	require.True(t, ok)
	for _, late := range []uint64{id, 0, slotLocked} {
		_, _, ok = p.takeCall(late)
		require.False(t, ok, "id %d", late)
	}
	require.False(t, p.used[0].Load() && func() bool { p.failExpiredCalls(0, nil); return !p.isIdle() }())
}

func TestPendingExpire(t *testing.T) {
	p := newPendingCallRing(256)
	var ended []uint64
	done := completion(func(tag uint64, _ []byte, err error) {
		require.ErrorIs(t, err, ErrDeadline)
		ended = append(ended, tag)
	})
	for i := range 200 {
		p.addCall(done, uint64(i), int64(i))
	}
	n, remain := p.failExpiredCalls(99, ErrDeadline)
	require.Equal(t, 100, n)
	require.True(t, remain)
	require.False(t, p.isIdle())
	for i, tag := range ended {
		require.EqualValues(t, i, tag)
	}
	n, remain = p.failExpiredCalls(1000, ErrDeadline)
	require.Equal(t, 100, n)
	require.False(t, remain)
	require.True(t, p.isIdle())
}

// Whatever replies, sweeps and lost connections do at once, a call ends once.
func TestPendingRace(t *testing.T) {
	p := newPendingCallRing(64)
	var ended [4 * 5000]atomic.Int32
	done := completion(func(tag uint64, _ []byte, _ error) { ended[tag].Add(1) })
	stop := make(chan struct{})
	var others, callers sync.WaitGroup
	others.Go(func() {
		for i := int64(0); ; i++ {
			select {
			case <-stop:
				return
			default:
				p.failExpiredCalls(i%3, ErrDeadline)
				runtime.Gosched()
			}
		}
	})
	for c := range 4 {
		callers.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(c)))
			for i := range 5000 {
				tag := uint64(c*5000 + i)
				for {
					id, ok := p.addCall(done, tag, int64(rng.IntN(4)))
					if !ok {
						p.failExpiredCalls(math.MaxInt64, ErrClosed)
						continue
					}
					if rng.IntN(2) == 0 {
						if d, tag, ok := p.takeCall(id); ok {
							d.Complete(tag, nil, nil)
						}
					}
					break
				}
			}
		})
	}
	callers.Wait()
	close(stop)
	others.Wait()
	p.failExpiredCalls(math.MaxInt64, ErrClosed)
	for tag := range ended {
		require.EqualValues(t, 1, ended[tag].Load(), "call %d", tag)
	}
	require.True(t, p.isIdle())
}

type endedCalls map[uint64]error

func (e endedCalls) Complete(tag uint64, _ []byte, err error) { e[tag] = err }

// TestInFlightGrowsWithDistance: a far peer has room for more calls, and each of them is found by its id or fails.
func TestInFlightGrowsWithDistance(t *testing.T) {
	for trip, room := range map[time.Duration]int{0: 64, 2 * time.Millisecond: 64, 30 * time.Millisecond: 128, time.Second: 256} {
		f, ended := newPendingCalls(64), endedCalls{}
		var ids []uint64
		for tag := range uint64(300) {
			id, ok := f.addCall(ended, tag, 1, trip)
			if ok {
				ids = append(ids, id)
			}
		}
		require.Len(t, ids, room)
		for i, id := range ids[:room-1] {
			_, tag, ok := f.takeCall(id)
			require.True(t, ok)
			require.EqualValues(t, i, tag)
		}
		_, remain := f.failExpiredCalls(0, ErrDeadline)
		require.True(t, remain)
		require.False(t, f.isIdle())
		f.failAll(ErrClosed)
		require.Equal(t, endedCalls{uint64(room - 1): ErrClosed}, ended)
		require.True(t, f.isIdle())
	}
}

// onCompletion is a Completion that passes the call's error to a function.
type onCompletion func(error)

func (f onCompletion) Complete(_ uint64, _ []byte, err error) { f(err) }

// A connection may close while the sweeper is in the middle of a block.
func TestFailAllDuringSweep(t *testing.T) {
	calls := newPendingCalls(4096)
	var result error
	calls.addCall(onCompletion(func(error) { calls.failAll(ErrDown) }), 0, 1, 0)
	calls.addCall(onCompletion(func(err error) { result = err }), 0, int64(time.Hour), 0)

	calls.failExpiredCalls(1, ErrDeadline)
	require.ErrorIs(t, result, ErrDown)
}
