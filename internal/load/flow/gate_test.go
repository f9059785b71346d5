package flow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func newGate() *Gate {
	began := time.Now().Add(-now)
	return &Gate{Now: func() time.Duration { return time.Since(began) }, ServedCost: func() uint64 { return 0 }}
}

// newBatch returns a batch that has a part for each owner, and can do without the given number of them.
func newBatch(cost int64, spare int, owners ...*Owner) *Batch {
	b := &Batch{
		Buffer:       Buffer{Bytes: 1000 * kB, Coordinators: 1},
		CanDoWithout: func(obstacles []*Owner) bool { return len(obstacles) <= spare },
	}
	for _, o := range owners {
		b.Parts = append(b.Parts, Part{Owner: o, Cost: cost})
	}
	return b
}

// enter returns how long a batch has waited.
func enter(ctx context.Context, g *Gate, b *Batch, timeout time.Duration) time.Duration {
	began := time.Now()
	g.Enter(ctx, b, timeout)
	return time.Since(began)
}

func TestGateKeepsTheOrderOfEachOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		busy := new(Owner)
		busy.Bulk.RecordStored(g.Now(), ms, kB)
		first := newBatch(500*kB, 0, busy)
		require.Zero(t, enter(t.Context(), g, first, time.Minute))
		go enter(t.Context(), g, newBatch(500*kB, 0, busy), time.Minute)
		synctest.Wait()
		require.Zero(t, enter(t.Context(), g, newBatch(5000*kB, 0, new(Owner)), time.Minute), "another owner is idle")
		time.AfterFunc(250*ms, func() { g.Release(first.Parts[0], true) })
		require.Equal(t, 250*ms, enter(t.Context(), g, newBatch(kB, 1, busy, new(Owner)), time.Minute))
	})
}

func TestOtherWritesShrinkTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		owner := new(Owner)
		large := func() *Batch {
			b := newBatch(sharedBufferBytes, 0, owner)
			b.Buffer.Bytes = 10 * sharedBufferBytes
			return b
		}
		owner.Writes.RecordStored(g.Now(), ms, kB)
		require.Zero(t, enter(t.Context(), g, large(), time.Second))
		require.Zero(t, enter(t.Context(), g, large(), time.Minute), "the owner's rate is unknown")
		time.Sleep(maxBurstTime)
		owner.Bulk.RecordStored(g.Now(), ms, kB)
		require.Equal(t, []*Owner{owner}, g.Enter(t.Context(), large(), time.Second))
		time.Sleep(sharingTime)
		require.Zero(t, enter(t.Context(), g, large(), time.Second), "the other writes have ended")
	})
}

func TestLoadOfLargeBatchesIsNoSeriesOfBursts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		owner := new(Owner)
		owner.Writes.RecordStored(g.Now(), ms, kB)
		var batches [3]*Batch
		for i := range batches {
			batches[i] = newBatch(sharedBufferBytes, 0, owner)
			batches[i].Buffer.Bytes = 10 * sharedBufferBytes
		}
		require.Zero(t, enter(t.Context(), g, batches[0], time.Second))
		time.Sleep(maxBurstTime)
		owner.Bulk.RecordStored(g.Now(), ms, kB)
		time.AfterFunc(100*ms, func() { g.Release(batches[0].Parts[0], true) })
		require.Equal(t, 100*ms, enter(t.Context(), g, batches[1], time.Second))
		require.Equal(t, []*Owner{owner}, g.Enter(t.Context(), batches[2], 400*ms))
	})
}

func TestOwnerThatIdlesWhileBatchesWaitBeginsNoBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		fast := new(Owner)
		first := newBatch(500*kB, 0, fast, new(Owner))
		g.Enter(t.Context(), first, time.Minute)
		time.AfterFunc(time.Second, func() { g.Release(first.Parts[0], true) })
		time.AfterFunc(2*time.Second, func() { g.Release(first.Parts[1], true) })
		require.Equal(t, 2*time.Second, enter(t.Context(), g, newBatch(500*kB, 0, fast, first.Parts[1].Owner), time.Minute))
		require.Equal(t, now, fast.busySince)
	})
}

func TestFailureOfAnotherCallDelaysABatchByHalfItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		owner := new(Owner)
		large := func() *Batch {
			b := newBatch(sharedBufferBytes, 0, owner)
			b.Buffer.Bytes = 10 * sharedBufferBytes
			return b
		}
		g.Enter(t.Context(), large(), time.Second)
		owner.Bulk.Charge(1, sharedBufferBytes)
		time.Sleep(time.Second)
		g.RecordOtherFailure(owner, time.Second)
		require.Equal(t, 400*ms, enter(t.Context(), g, large(), 800*ms))
		time.Sleep(minCrowdedTime)
		require.Zero(t, enter(t.Context(), g, large(), 8*time.Second))
	})
}

func TestOtherWritesUnderWayUseTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		owner := new(Owner)
		owner.Writes.Charge(100, 700*kB)
		require.Empty(t, g.Enter(t.Context(), newBatch(300*kB, 0, owner), time.Second))
		require.Equal(t, []*Owner{owner}, g.Enter(t.Context(), newBatch(300*kB, 0, owner), time.Second))
	})
}

func TestGateWaitsForNoSpareOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		slow := new(Owner)
		for range 5 {
			slow.Bulk.RecordStored(g.Now(), ms, kB)
			require.Zero(t, enter(t.Context(), g, newBatch(500*kB, 1, slow, new(Owner)), time.Minute))
		}
	})
}

func TestBatchesPassALongQueueForAnOwnerThatBeginsToHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		hung := new(Owner)
		hung.Bulk.RecordStored(g.Now(), ms, kB)
		for range 3 * maxChecked {
			go enter(t.Context(), g, newBatch(500*kB, 0, hung), time.Minute)
		}
		synctest.Wait()
		require.Equal(t, 1250*ms, enter(t.Context(), g, newBatch(kB, 1, hung, new(Owner)), 10*time.Second))
		require.Zero(t, enter(t.Context(), g, newBatch(kB, 1, hung, new(Owner)), time.Minute))
	})
}

func TestGateEndsAWaitWithItsCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		o := new(Owner)
		enter(t.Context(), g, newBatch(500*kB, 0, o), time.Minute)
		require.Equal(t, 7500*ms, enter(t.Context(), g, newBatch(500*kB, 0, o), 10*time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 30*ms)
		defer cancel()
		require.Equal(t, 30*ms, enter(ctx, g, newBatch(500*kB, 0, o), time.Minute))
	})
}

func TestGateNamesTheOwnersThatAreBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate()
		busy := new(Owner)
		require.Empty(t, g.Enter(t.Context(), newBatch(500*kB, 0, busy), time.Second))
		require.Equal(t, []*Owner{busy}, g.Enter(t.Context(), newBatch(500*kB, 0, busy, new(Owner)), time.Second))
	})
}
