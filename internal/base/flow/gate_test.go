package flow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var stored = Answer{Stored: true, Took: ms}

func newGate() *Gate {
	began := time.Now()
	return &Gate{Now: func() time.Duration { return time.Since(began) }, ServedCost: func() uint64 { return 0 }}
}

// enter sends a batch to one owner, and returns how long it has waited.
func enter(ctx context.Context, g *Gate, p Part, timeout time.Duration) time.Duration {
	began := time.Now()
	g.Enter(ctx, &Batch{Parts: []Part{p}, Buffer: buffer}, began.Add(timeout))
	return time.Since(began)
}

func TestGateKeepsTheOrderOfEachOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		large := Part{Owner: new(Owner), Cost: 300 * kB}
		require.Zero(t, enter(t.Context(), g, large, time.Minute))
		go enter(t.Context(), g, large, time.Minute)
		synctest.Wait()
		require.Zero(t, enter(t.Context(), g, Part{Owner: new(Owner), Cost: 5000 * kB}, time.Minute), "another owner is idle")
		time.AfterFunc(250*ms, func() { g.Release(large, stored) })
		require.Equal(t, 250*ms, enter(t.Context(), g, Part{Owner: large.Owner, Cost: kB}, time.Minute))
	})
}

func TestGateEndsAWaitWithItsCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		p := Part{Owner: new(Owner), Cost: 300 * kB}
		enter(t.Context(), g, p, time.Minute)
		require.Equal(t, 5*time.Second, enter(t.Context(), g, p, 10*time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 30*ms)
		defer cancel()
		require.Equal(t, 30*ms, enter(ctx, g, p, time.Minute))
	})
}

func TestGateIgnoresAHungOwnerUntilItKeepsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		p := Part{Owner: new(Owner), Cost: 300 * kB}
		for _, want := range []time.Duration{0, maxHeldTime, 0, 0} {
			require.Equal(t, want, enter(t.Context(), g, p, time.Minute))
			g.Leave()
		}
		for range 2 {
			g.Release(p, stored)
		}
		time.Sleep(time.Minute)
		g.Release(p, stored)
		require.Equal(t, time.Second, enter(t.Context(), g, p, 2*time.Second))
	})
}

func TestOnlyAnOwnerThatStoresOtherBatchesIsBehind(t *testing.T) {
	for _, isStoring := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			g := newGate()
			small := Part{Owner: new(Owner), Cost: 100 * kB}
			enter(t.Context(), g, small, time.Minute)
			enter(t.Context(), g, small, time.Minute)
			if isStoring {
				time.AfterFunc(250*ms, func() { g.Release(small, stored) })
			}
			b := &Batch{Parts: []Part{{Owner: small.Owner, Cost: 2000 * kB}}, Buffer: buffer}
			g.Enter(t.Context(), b, time.Now().Add(time.Second))
			require.Equal(t, isStoring, b.Parts[0].IsBehind)
		})
	}
}
