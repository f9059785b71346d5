package autoscale

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/test/effort"
)

// These are the tests of what the root offers to this package.

func TestLoads(t *testing.T) {
	scenario(t, 3, func(w *world) {
		const capacity, slow = 1 << 30, 20 * time.Millisecond
		w.Node(1).Disk().SetCapacity(capacity)
		w.SlowDisk(2, slow)
		w.load()
		loads, err := w.db().Loads(ctx, 5*time.Second)
		require.NoError(w.T, err)
		require.Len(w.T, loads, 3)
		for i, l := range loads {
			require.Equal(w.T, w.Node(i).ID(), l.ID)
			require.InDelta(w.T, 10, l.Calls, 1, "each has a part in every write")
			require.Greater(w.T, l.Bytes, 10*l.Calls)
			require.Negative(w.T, l.CPU)
			require.Equal(w.T, i == 2, l.QueueDelay >= slow)
			require.Positive(w.T, l.UsedBytes)
		}
		require.InDelta(w.T, capacity-w.Node(1).Disk().Used(), loads[1].FreeBytes, 1<<16)

		w.end()
		w.running.Go(func() {
			time.Sleep(time.Second)
			w.Stop(1)
			w.Restart(1)
			w.Stop(2)
		})
		loads, err = w.db().Loads(ctx, 20*time.Second)
		require.NoError(w.T, err)
		require.NoError(w.T, loads[0].Err)
		require.Zero(w.T, loads[0].Calls)
		require.ErrorIs(w.T, loads[1].Err, kvstore.ErrNotReady)
		require.Error(w.T, loads[2].Err)
	})
}

func TestLoadOfARealProcess(t *testing.T) {
	db, err := kvstore.Open(t.TempDir(), nil)
	require.NoError(t, err)
	defer db.Close()
	reading, done := context.WithCancel(ctx)
	var reader sync.WaitGroup
	reader.Go(func() {
		for reading.Err() == nil {
			_, _ = db.Get(reading, "key")
		}
	})
	loads, err := db.Loads(ctx, minInterval)
	done()
	reader.Wait()
	require.NoError(t, err)
	require.Positive(t, loads[0].CPU)
	require.Positive(t, loads[0].FreeBytes)

	_, err = db.Loads(ctx, 0)
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	_, err = db.Loads(reading, time.Hour)
	require.ErrorIs(t, err, context.Canceled)
	_, epoch, err := bridge.MemberOf(db).Intent(ctx)
	require.NoError(t, err)
	swapped, err := bridge.MemberOf(db).SwapIntent(ctx, epoch, []byte("alone"))
	require.True(t, swapped, err)
	require.NoError(t, db.Close())
	_, err = db.Loads(ctx, time.Hour)
	require.ErrorIs(t, err, kvstore.ErrClosed)
}

func TestSwapIntent(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	scenario(t, 3, func(w *world) {
		epoch := w.status().Epoch
		_, err := bridge.MemberOf(w.db()).SwapIntent(ctx, epoch, make([]byte, 4<<10+1))
		require.ErrorIs(w.T, err, kvstore.ErrInvalid)

		var winners []string
		for _, n := range w.Running() {
			w.running.Go(func() {
				swapped, err := bridge.MemberOf(n.DB()).SwapIntent(ctx, epoch, []byte(n.ID()))
				if assert.NoError(w.T, err) && swapped {
					winners = append(winners, n.ID())
				}
			})
		}
		w.running.Wait()
		require.Len(w.T, winners, 1)
		swapped, err := bridge.MemberOf(w.db()).SwapIntent(ctx, epoch, []byte(winners[0]))
		require.NoError(w.T, err)
		require.False(w.T, swapped, "the epoch is over")

		for i := range 3 {
			w.Crash(i)
		}
		for i := range 4 {
			w.Restart(i)
		}
		w.Settle()
		intent, _, err := bridge.MemberOf(w.Node(3).DB()).Intent(ctx)
		require.NoError(w.T, err)
		require.Equal(w.T, winners[0], string(intent))

		w.Partition([]int{0})
		swapped, err = bridge.MemberOf(w.db()).SwapIntent(ctx, w.status().Epoch, nil)
		require.ErrorIs(w.T, err, kvstore.ErrTimeout)
		require.False(w.T, swapped)
	})
}
