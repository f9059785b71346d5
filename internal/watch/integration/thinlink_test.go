//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimListingOverThinLink has an owner listed whose one page takes twice MaxRequest.
func TestSimListingOverThinLink(t *testing.T) {
	var thin atomic.Bool
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
	o.Link = func(from, to int) kvtest.Link {
		if from != 0 || to != 2 || !thin.Load() {
			return kvtest.Link{}
		}
		return kvtest.Link{Name: "thin", BytesPerSecond: 400_000}
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(2).DB()
		for i := range 80 {
			_, err := db.Put(ctx, flags.Key(fmt.Sprint(i)), make([]byte, 10_000), kvstore.All)
			require.NoError(c.T, err)
		}
		follow(c, db, flags).ends(10*time.Second, kvstore.CaughtUp.String())
		c.Stop(0)
		time.Sleep(5 * time.Second)
		before := db.Metrics().WatchListings
		thin.Store(true)
		c.Restart(0)
		within(c, time.Minute, "a listing", func() bool { return db.Metrics().WatchListings > before })
	})
}

// TestSimListingGoesOnAfterAFailedPage takes the only owner of some keys away more often than its listing could end.
// Meanwhile keys change there, before and behind the place that the listing has reached.
func TestSimListingGoesOnAfterAFailedPage(t *testing.T) {
	const keys = 10_000
	o := &kvtest.Options{Nodes: 2, Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.N, o.Partitions = 1, 8 }}
	o.Link = func(int, int) kvtest.Link { return kvtest.Link{Delay: 600 * time.Millisecond} }
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		var remote []string
		owner, want, ownersOf := c.Node(0).DB(), map[string]string{}, sim.OwnerIDsFunc(c)
		for i := 0; len(remote) < keys; i++ {
			if key := fmt.Sprint("k", i); ownersOf(key)[0] == "n0" {
				remote, want[key] = append(remote, key), "old"
			}
		}
		for some := range slices.Chunk(remote, kvstore.MaxBatch) {
			var b kvstore.Batch
			for _, key := range some {
				b.Put(key, []byte("old"))
			}
			require.NoError(c.T, owner.Apply(ctx, &b))
		}

		f := follow(c, c.Node(1).DB(), kvstore.Prefix("k"))
		outages := 0
		for ; !slices.Contains(f.told(), kvstore.CaughtUp.String()); outages++ {
			require.Less(c.T, outages, 20)
			time.Sleep(12 * time.Second)
			c.Partition([]int{0})
			for range 10 {
				changed, deleted := remote[0], remote[1]
				_, err := owner.Put(ctx, changed, []byte("new"))
				require.NoError(c.T, err)
				require.NoError(c.T, owner.Delete(ctx, deleted))
				remote, want[changed] = remote[2:], "new"
				delete(want, deleted)
			}
			time.Sleep(12 * time.Second)
			c.Heal()
		}
		require.Greater(c.T, outages, 1)
		healed := time.Now()
		within(c, time.Minute, "a proof", func() bool { return f.last().AsOf.After(healed) })
		f.stop()
		require.Equal(c.T, want, f.values)
	})
}
