//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimEstimatedKeys: each node tells about how many keys the whole cluster has, and does not count
// its own, nor those that were overwritten or deleted.
func TestSimEstimatedKeys(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys = 4000
	sim.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 2 << 20 }}, func(c *kvtest.Cluster) {
		about := func(want int) {
			for _, n := range c.Nodes() {
				s, err := n.DB().Status(ctx)
				require.NoError(c.T, err)
				require.InDelta(c.T, want, s.EstimatedKeys, float64(want)/10)
			}
		}
		c.Settle()
		time.Sleep(20 * time.Second)
		about(0)
		sim.PutOrDeleteKeyRange(c.T, c.Node(0).DB(), 0, keys, true)
		c.Settle()
		about(keys)
		sim.PutOrDeleteKeyRange(c.T, c.Node(1).DB(), 0, keys, true)
		sim.PutOrDeleteKeyRange(c.T, c.Node(1).DB(), 0, keys/2, false)
		time.Sleep(sim.TwoRounds)
		about(keys / 2)
		sim.PutOrDeleteKeyRange(c.T, c.Node(1).DB(), keys/2, keys, false)
		time.Sleep(sim.TwoRounds)
		about(0)
	})
}

// TestSimEstimatedKeysOfAGroup: all nodes tell the same, whether they own a large group or nothing at all.
func TestSimEstimatedKeysOfAGroup(t *testing.T) {
	const grouped, others = 5000, 200
	o := &kvtest.Options{Nodes: 6, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.MemoryBytes = i == 5, 16<<20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		for _, err := range db.Change(ctx, kvstore.Change{}) {
			require.NoError(c.T, err)
		}
		sim.PutOrDeleteKeyRange(c.T, db, 0, others, true)
		var b kvstore.Batch
		for i := range grouped {
			b.Put(kvstore.Group("prices").Key(fmt.Sprint(i)), nil)
			if b.Len() == 500 {
				require.NoError(c.T, db.Apply(ctx, &b, kvstore.All))
				b.Reset()
			}
		}
		about := func(nodes []*kvtest.Node, share float64) {
			for _, n := range nodes {
				s, err := n.DB().Status(ctx)
				require.NoError(c.T, err)
				require.InEpsilon(c.T, grouped+others, s.EstimatedKeys, share)
				require.InEpsilon(c.T, grouped+others, n.DB().EstimatedKeys(), share)
			}
		}
		about(c.Nodes(), 0.05)
		c.Crash(0)
		about(c.Nodes()[1:], 0.3)
	})
}

// TestSimEstimatedKeysOfFarMembers: a node that holds nothing waits for members in a far region, but not
// much longer for one that hangs.
func TestSimEstimatedKeysOfFarMembers(t *testing.T) {
	const keys, oneWay = 500, 75 * time.Millisecond
	o := &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }}
	o.Distance = func(from, to int) time.Duration {
		if from == 3 || to == 3 {
			return oneWay
		}
		return 0
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutOrDeleteKeyRange(c.T, c.Node(0).DB(), 0, keys, true)
		c.Settle()
		c.Freeze(1, time.Second)
		began := time.Now()
		require.InEpsilon(c.T, keys, c.Node(3).DB().EstimatedKeys(), 0.1)
		require.Less(c.T, time.Since(began), 6*oneWay)
	})
}

// TestZstd: the option makes settled data smaller, and can be taken back.
func TestZstd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		size := map[bool]uint64{}
		for _, zstd := range []bool{false, true} {
			o := &kvstore.Options{FS: vfs.NewMem(1), MemoryBytes: 1 << 20, Zstd: zstd}
			db, err := kvstore.Open("d", o)
			require.NoError(t, err)
			sim.PutOrDeleteKeyRange(t, db, 0, 10_000, true)
			time.Sleep(time.Minute)
			size[zstd] = db.Metrics().Engine.TableBytes
			require.NoError(t, db.Close())
			o.Zstd = !zstd
			db, err = kvstore.Open("d", o)
			require.NoError(t, err)
			_, err = db.Get(ctx, "key7")
			require.NoError(t, err)
			require.NoError(t, db.Close())
		}
		require.Less(t, size[true], size[false]*9/10)
	})
}
