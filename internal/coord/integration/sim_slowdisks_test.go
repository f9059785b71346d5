//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// crashWithKeysOnDisk stores keys in tables that no cache holds, and has some nodes crash before a horizon passes
// them. The answers of those nodes are then contested.
func crashWithKeysOnDisk(t *testing.T, c *kvtest.Cluster, keys int, crashing ...int) {
	for i := range keys {
		put(t, db(c, 0), fmt.Sprint(i), string(make([]byte, 3000)), kvstore.All)
	}
	for _, i := range crashing { // A node that has never promised a ballot stays uncontested.
		put(t, db(c, i), fmt.Sprint("strong", i), "value", kvstore.IfAbsent, kvstore.All)
	}
	sim.Flush(c, 0, 1, 2)
	for _, i := range crashing {
		c.Crash(i)
		c.Restart(i)
	}
	c.Ready()
	time.Sleep(3 * time.Second) // The range promises lie ahead of the time at first.
}

// TestSimSlowOthersAreAwaited: one owner is contested, and all disks are slow. Reads wait for the two uncontested
// owners, since a no-op for each would load the disks further.
func TestSimSlowOthersAreAwaited(t *testing.T) {
	const keys = 20
	var readTime atomic.Int64
	slowReads := func(_ int, o *kvstore.Options) { sim.DelayTableReads(o, &readTime) }
	sim.RunWhenReady(t, &kvtest.Options{Configure: slowReads}, func(t *testing.T, c *kvtest.Cluster) {
		crashWithKeysOnDisk(t, c, keys, 0)
		readTime.Store(int64(300 * time.Millisecond))
		defer readTime.Store(0)
		for i := range keys {
			_, err := db(c, 0).Get(ctx, fmt.Sprint(i))
			require.NoError(t, err)
		}
		require.Zero(t, db(c, 0).Metrics().Ballots)
	})
}

// TestSimFrozenOtherIsNotAwaited: although all owners have lately been slow, a read takes a ballot soon if an
// uncontested one stands still.
func TestSimFrozenOtherIsNotAwaited(t *testing.T) {
	const keys = 8
	var readTime atomic.Int64
	slowReads := func(_ int, o *kvstore.Options) { sim.DelayTableReads(o, &readTime) }
	sim.RunWhenReady(t, &kvtest.Options{Configure: slowReads}, func(t *testing.T, c *kvtest.Cluster) {
		crashWithKeysOnDisk(t, c, keys, 0)
		readTime.Store(int64(300 * time.Millisecond))
		for i := range keys - 1 {
			_, err := db(c, 0).Get(ctx, fmt.Sprint(i))
			require.NoError(t, err)
		}
		readTime.Store(0)
		c.Freeze(2, 4*time.Second)
		began := c.Now()
		_, err := db(c, 0).Get(ctx, fmt.Sprint(keys-1))
		require.NoError(t, err)
		require.Less(t, c.Now()-began, time.Second)
	})
}

// TestSimNoOpsLeaveTheDiskToTheLog: an owner compares each no-op with its own copy. Where no-ops come faster than it
// can read, its log does not wait behind all those reads.
func TestSimNoOpsLeaveTheDiskToTheLog(t *testing.T) {
	const keys, iops = 300, 30
	var disk sim.ThrottledDisk
	throttled := func(i int, o *kvstore.Options) {
		if i == 2 {
			disk.WrapFileSystem(o)
			o.MemoryBytes = 4 << 20
		}
	}
	sim.RunWhenReady(t, &kvtest.Options{Configure: throttled}, func(t *testing.T, c *kvtest.Cluster) {
		crashWithKeysOnDisk(t, c, keys, 0, 1)
		disk.SetIOPS(iops)
		defer disk.SetIOPS(0)
		var readers sync.WaitGroup
		for i := range keys {
			readers.Go(func() {
				_, err := db(c, 0).Get(ctx, fmt.Sprint(i))
				assert.NoError(t, err)
			})
			time.Sleep(10 * time.Millisecond)
		}
		readers.Wait()
		require.Greater(t, db(c, 0).Metrics().Seals, uint64(keys/2))
		require.Less(t, disk.QueueDelay(), time.Second)
	})
}
