package client_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func TestBacklogOfAFullConnectionDelaysNoLaterCall(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	distant := &kvtest.Options{Nodes: 1, MinDelay: 100 * time.Millisecond, MaxDelay: 100 * time.Millisecond}
	kvtest.Run(t, 1, distant, func(c *kvtest.Cluster) {
		c.Ready()
		cl := c.Client(nil)
		time.Sleep(2 * time.Second)
		held, err := lock.Acquire(ctx, cl, "lock", 3*time.Second)
		require.NoError(t, err)
		var backlog sync.WaitGroup
		for i := range 8000 {
			backlog.Go(func() {
				time.Sleep(time.Duration(i) * time.Microsecond)
				assert.NoError(t, errorOf(cl.Put(ctx, key(i), nil)))
			})
		}
		time.Sleep(100 * time.Millisecond)
		for range 4 {
			hurried, cancel := context.WithTimeout(ctx, time.Second)
			assert.NoError(t, errorOf(cl.Put(hurried, "hurried", nil)))
			cancel()
		}
		backlog.Wait()
		require.NoError(t, held.Release(ctx))
	})
}

// Each worker's next call is the newest, so admitting only the newest would make hundreds time out.
func TestManyWorkersDoNotStarveEarlierCalls(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	distant := &kvtest.Options{Nodes: 1, MinDelay: 20 * time.Millisecond, MaxDelay: 21 * time.Millisecond}
	distant.Configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 256 << 20 }
	kvtest.Run(t, 1, distant, func(c *kvtest.Cluster) {
		c.Ready()
		cl := c.Client(nil)
		time.Sleep(2 * time.Second)
		end := time.Now().Add(3 * time.Second)
		value := make([]byte, 50000)
		var workers sync.WaitGroup
		var failed atomic.Int64
		for i := range 600 {
			workers.Go(func() {
				for time.Now().Before(end) {
					patient, cancel := context.WithTimeout(ctx, 2*time.Second)
					if errorOf(cl.Put(patient, key(i), value)) != nil {
						failed.Add(1)
					}
					cancel()
				}
			})
		}
		workers.Wait()
		require.Less(t, failed.Load(), int64(20))
	})
}

// The simulated network drops a call whose ID is far older than the newest, as a duplicate.
func TestBurstThroughAFullConnectionLosesNoCall(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 3}, func(c *kvtest.Cluster) {
		c.Ready()
		cl := c.Client(nil)
		for i := range c.Nodes() {
			c.SlowDisk(i, 20*time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		var burst sync.WaitGroup
		var failed atomic.Int64
		for i := range 6000 {
			burst.Go(func() {
				if errorOf(cl.Put(ctx, key(i), nil)) != nil {
					failed.Add(1)
				}
			})
		}
		burst.Wait()
		require.Zero(t, failed.Load())
	})
}
