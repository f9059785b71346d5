package run

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

type pooled struct {
	slot  *PoolSlot[pooled]
	taken atomic.Bool
}

func newPooled(slot *PoolSlot[pooled]) *pooled { return &pooled{slot: slot} }

// The limit holds for the pool as a whole, whichever shards the keys select, and only objects in use are listed.
func TestPool(t *testing.T) {
	const limit = 20
	p := NewPool(limit, newPooled)
	r := NewRand(1, "", 0)
	var inUse []*pooled
	for range 2000 {
		switch {
		case len(inUse) > 0 && r.IntN(2) == 0:
			i := r.IntN(len(inUse))
			inUse[i].slot.Release()
			inUse = slices.Delete(inUse, i, i+1)
		case len(inUse) == limit:
			require.Nil(t, p.Get(r.Uint64()))
		default:
			object := p.Get(r.Uint64())
			require.NotNil(t, object)
			require.False(t, slices.Contains(inUse, object))
			inUse = append(inUse, object)
		}
		listed := p.AppendInUse(nil)
		require.Len(t, listed, len(inUse))
		for _, object := range inUse {
			require.True(t, slices.Contains(listed, object))
		}
	}
	require.EqualValues(t, limit, p.created.Load())
}

func TestPoolReusesObjectsOfEarlierHotKeys(t *testing.T) {
	const burst = 100
	p := NewPool(10*burst, newPooled)
	for key := range uint64(8) {
		for range burst {
			p.Get(key)
		}
		for _, object := range p.AppendInUse(nil) {
			object.slot.Release()
		}
	}
	require.EqualValues(t, burst, p.created.Load())
}

func TestPoolGivesAnObjectToOneCaller(t *testing.T) {
	p := NewPool(64, newPooled)
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			for key := range uint64(1000) {
				object := p.Get(key)
				if object == nil {
					continue
				}
				wasTaken := object.taken.Swap(true)
				if wasTaken {
					t.Error("two callers hold one object")
				}
				object.taken.Store(false)
				object.slot.Release()
			}
		})
	}
	callers.Wait()
	require.Empty(t, p.AppendInUse(nil))
}
