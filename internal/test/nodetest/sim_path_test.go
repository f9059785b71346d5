package nodetest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimLazyOwnerHangs: an owner that confirms writes without waiting for its log stops that
// soon after its disk does.
func TestSimLazyOwnerHangs(t *testing.T) {
	every := func(_ int, o *kvstore.Options) { o.Sync = kvstore.SyncEvery(50 * time.Millisecond) }
	kvtest.Run(t, 1, &kvtest.Options{Configure: every}, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		putFor := func(d time.Duration) (err error) {
			for end := c.Now() + d; c.Now() < end && err == nil; {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				_, err = c.Node(0).Put(ctx, "key", fmt.Append(nil, c.Now()), kvstore.All)
				cancel()
			}
			return err
		}
		require.NoError(c.T, putFor(200*time.Millisecond))
		c.SlowDisk(1, 5*time.Second)
		require.ErrorIs(c.T, putFor(200*time.Millisecond), kvstore.ErrTimeout)
		c.SlowDisk(1, 0)
	})
}

// TestSimCrowdAwaitsEpoch: more writes than there are workers may wait for an epoch together.
func TestSimCrowdAwaitsEpoch(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		fence := &probe.Store(c.Node(1).DB()).Fence
		require.False(c.T, fence.Raise())
		time.AfterFunc(200*time.Millisecond, fence.Lower)
		var wg sync.WaitGroup
		for i := range 4 * run.MaxWorkers {
			wg.Go(func() {
				_, err := c.Node(0).Put(ctx, fmt.Sprint("key", i), fmt.Append(nil, i), kvstore.All)
				assert.NoError(c.T, err)
			})
		}
		wg.Wait()
	})
}

// TestSimScanRepairsTogether: a scan that meets an owner without the keys does not wait for a
// sync for each of them.
func TestSimScanRepairsTogether(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys, sync = 500, 10 * time.Millisecond
		c.Ready()
		c.Settle()
		c.Stop(2)
		c.SlowDisk(1, sync)
		require.NoError(c.T, probe.Fill(c.Node(0).DB(), time.Now(), keys, 100, func(_ int, stamp uint64) uint64 { return stamp }))
		start, n := c.Now(), 0
		for _, err := range c.Node(0).DB().Scan(ctx) {
			require.NoError(c.T, err)
			n++
		}
		require.Equal(c.T, keys, n)
		require.Less(c.T, c.Now()-start, keys*sync/5)
	})
}

// TestSimMergedCounterStays: what was counted without a TTL does not expire with a concurrent
// value that has one.
func TestSimMergedCounterStays(t *testing.T) {
	one := func(_ int, o *kvstore.Options) { o.Read, o.Write = kvstore.One, kvstore.One }
	kvtest.Run(t, 1, &kvtest.Options{Configure: one}, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		a, b := c.Node(0).DB(), c.Node(1).DB()
		c.Partition([]int{0})
		time.Sleep(30 * time.Second)
		require.NoError(c.T, a.Counter("n").Add(ctx, 100))
		require.NoError(c.T, b.Counter("n").Add(ctx, 10, kvstore.Quorum))
		_, err := b.Update(ctx, "n", func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Hour))
		require.NoError(c.T, err)
		c.Heal()
		sim.Converge(c, time.Minute)
		require.NoError(c.T, a.Counter("n").Add(ctx, 1))
		it, err := a.Get(ctx, "n", kvstore.All)
		require.NoError(c.T, err)
		require.Zero(c.T, it.Expires)
	})
}
