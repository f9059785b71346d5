package run

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// TestGate: who is inside is waited for, and nobody comes in after RefuseNewCalls.
func TestGate(t *testing.T) {
	g := NewShutdownGate()
	require.True(t, g.TryEnter())
	require.Equal(t, int64(1), g.ActiveCalls())
	require.True(t, g.RefuseNewCalls())
	require.False(t, g.RefuseNewCalls(), "it is shut")
	require.False(t, g.TryEnter())
	select {
	case <-g.Drained:
		t.Fatal("somebody is inside")
	default:
	}
	g.Leave()
	<-g.Drained
	require.False(t, g.TryEnter())
	require.Zero(t, g.ActiveCalls())
}

// TestWorkers: so many functions run at a time, and no more are taken.
func TestWorkers(t *testing.T) {
	w := NewWorkers(2)
	end := make(chan struct{})
	var ended atomic.Int64
	work := func() { <-end; ended.Add(1) }
	require.True(t, w.TryGo(work))
	require.True(t, w.TryGo(work))
	require.False(t, w.TryGo(work))
	close(end)
	for !w.TryGo(work) { // until a slot has come back
		runtime.Gosched()
	}
	w.Wait()
	require.Equal(t, int64(3), ended.Load())
	require.False(t, w.TryGo(work), "nothing would wait for it")
}

// TestBarrier: Drain waits for who entered before it, and not for who enters after it.
func TestBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Barrier
		before := p.Enter()
		var drained atomic.Bool
		var waits sync.WaitGroup
		started := make(chan struct{})
		waits.Go(func() {
			close(started)
			p.Drain()
			drained.Store(true)
		})
		<-started
		for p.generation.Load() == before {
			runtime.Gosched()
		}
		after := p.Enter()
		require.NotEqual(t, before, after)
		require.False(t, drained.Load())
		p.Leave(before)
		waits.Wait()
		require.True(t, drained.Load())
		p.Leave(after)
	})
}

// TestSlices: what is used again is zero, and as long as it was asked for.
func TestSlices(t *testing.T) {
	var p SlicePool[string]
	for _, n := range []int{3, 2, 0, 3, 5, 1, 5} {
		s := p.Get(n)
		require.Len(t, s, n)
		for i := range s {
			require.Empty(t, s[i])
			s[i] = "used"
		}
		p.Put(s)
	}
}

// TestSlicesDropWhatIsFarTooLarge: a small call does not keep the memory of a large one alive.
func TestSlicesDropWhatIsFarTooLarge(t *testing.T) {
	var p SlicePool[int]
	p.Put(p.Get(4096))
	require.Less(t, cap(p.Get(1)), 4096)
}
