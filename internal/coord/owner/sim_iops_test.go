package owner_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimServiceReturnsAfterDipInIOPS has callers try three times, which is more than the volumes can serve.
func TestSimServiceReturnsAfterDipInIOPS(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const keys, callsPerSecond = 2000, 70
	var volumes [3]sim.ThrottledDisk
	throttle := func(iops int) {
		for i := range volumes {
			volumes[i].SetIOPS(iops)
		}
	}
	o := &kvtest.Options{Stall: time.Hour, Configure: func(i int, o *kvstore.Options) {
		volumes[i].WrapFileSystem(o)
		o.MemoryBytes = 2 << 20
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutIncompressible(c, keys, 1000, kvstore.All)
		time.Sleep(sim.TwoRounds)
		var names []string
		for it, err := range c.Node(0).DB().Scan(c.T.Context()) {
			require.NoError(c.T, err)
			names = append(names, it.Key)
		}
		try := func(n int) (err error) {
			ctx, cancel := context.WithTimeout(c.T.Context(), time.Second)
			defer cancel()
			db, key := c.Node(n%3).DB(), names[n*7919%keys]
			if n%10 == 0 {
				_, err = db.Put(ctx, key, []byte("new"))
			} else {
				_, err = db.Get(ctx, key)
			}
			return err
		}
		var callers sync.WaitGroup
		calls := 0
		load := func(seconds int) *atomic.Int32 {
			failed := new(atomic.Int32)
			for range seconds * callsPerSecond {
				calls++
				n := calls
				callers.Go(func() {
					for range 3 {
						if try(n) == nil {
							return
						}
					}
					failed.Add(1)
				})
				time.Sleep(time.Second/callsPerSecond + 1)
			}
			return failed
		}
		throttle(30)
		during := load(10)
		throttle(150)
		load(5)
		after := load(5)
		callers.Wait()
		throttle(0)
		require.NotZero(c.T, during.Load())
		require.Zero(c.T, after.Load())
	})
}

// TestSimGetOfSingleNodeEndsOnSlowDisk has no context that would end the calls.
func TestSimGetOfSingleNodeEndsOnSlowDisk(t *testing.T) {
	var readTime atomic.Int64
	o := &kvtest.Options{Nodes: 1, Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { sim.DelayTableReads(o, &readTime) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		_, err := c.Node(0).DB().Put(c.T.Context(), "key", []byte("value"))
		require.NoError(c.T, err)
		sim.Flush(c, 0)
		c.Stop(0)
		c.Restart(0)
		c.Settle()
		get := func() error {
			_, err := c.Node(0).DB().Get(context.Background(), "key")
			return err
		}
		readTime.Store(int64(time.Minute))
		var first sync.WaitGroup
		first.Go(func() { _ = get() }) // It finds the disk unmeasured.
		time.Sleep(time.Second)
		require.ErrorIs(c.T, get(), kvstore.ErrTimeout)
		readTime.Store(0)
		first.Wait()
		require.NoError(c.T, get())
	})
}
