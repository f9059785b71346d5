//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimRestartsBehind: a node that starts in an old epoch serves nothing before it has the
// newest one that a majority knows. Here it was replaced meanwhile, so whatever it acknowledged
// would be lost, and what it holds has been overwritten.
func TestSimRestartsBehind(t *testing.T) {
	sim.RunFewSeeds(t, 8, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, &kvtest.Options{MinDelay: 5 * time.Millisecond, MaxDelay: 50 * time.Millisecond}, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			sim.PutTestValue(c, 2, "k", 1)
			c.Stop(2)
			old := c.Node(2).Disk()
			sim.RestartWithEmptyDisk(c, 2)
			c.Settle()
			sim.AwaitDataRecovered(c, time.Minute)
			c.Stop(2)
			sim.PutTestValue(c, 0, "k", 2)
			c.PutDisk(2, old)
			c.Restart(2)
			var err error
			for start := c.Now(); !errors.Is(err, kvstore.ErrJoinRefused); time.Sleep(time.Millisecond) {
				require.Less(c.T, c.Now()-start, time.Minute)
				_, err = c.Node(2).DB().Get(ctx, "k", kvstore.One)
				require.ErrorIs(c.T, err, kvstore.ErrNotReady)
			}
		})
	})
}

// TestSimStranded: survivors that restart without a majority can be read at One and exported,
// through any of them. They serve nothing else until the majority is back.
func TestSimStranded(t *testing.T) {
	for _, nodes := range []int{2, 3, 4} {
		sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) {
			o.Read, o.Conflicts = kvstore.One, kvstore.KeepSiblings
		}}, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, nodes)
			c.Settle()
			var keys []string
			for k := range 40 {
				keys = append(keys, fmt.Sprint("key", k))
				_, err := c.Node(0).DB().Put(ctx, keys[k], []byte(keys[k]), kvstore.All)
				require.NoError(c.T, err)
			}
			require.NoError(c.T, c.Node(0).DB().Delete(ctx, keys[0], kvstore.All))
			for i := range nodes {
				c.Crash(i)
			}
			for i := range nodes / 2 {
				c.Restart(i)
			}
			db := c.Node(0).DB()
			_, err := db.Get(ctx, keys[1], kvstore.One)
			require.ErrorIs(c.T, err, kvstore.ErrNotReady, "the others may be about to start")
			time.Sleep(16 * time.Second)

			items, err := db.GetMany(ctx, keys, kvstore.One)
			require.NoError(c.T, err)
			for k, it := range items {
				require.Equal(c.T, k > 0, string(it.Value) == keys[k])
			}
			var exported []string
			for it, err := range db.Scan(ctx, kvstore.One) {
				require.NoError(c.T, err)
				exported = append(exported, string(it.Value))
			}
			require.ElementsMatch(c.T, keys[1:], exported)
			for _, key := range keys {
				_, err = db.Get(ctx, key, kvstore.Quorum)
				require.ErrorIs(c.T, err, kvstore.ErrNotReady)
				require.ErrorContains(c.T, err, "at level One")
				_, err = db.Put(ctx, key, nil, kvstore.One)
				require.ErrorIs(c.T, err, kvstore.ErrNotReady)
			}

			require.ErrorIs(c.T, db.Delete(ctx, "unknown here"), kvstore.ErrNotReady)

			for i := nodes / 2; i < nodes; i++ {
				c.Restart(i)
			}
			c.Settle()
			sim.PutTestValue(c, 0, "k", 1)
			sim.RequireTestValue(c, 0, "k", 1, kvstore.Quorum)
		})
	}
}

// twins is a cluster of three, and a fourth machine that is configured as n2.
func twins(t *testing.T, seed uint64, scenario func(c *kvtest.Cluster)) {
	sim.Run(t, seed, &kvtest.Options{Nodes: 4, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.NodeID = fmt.Sprint("n", min(i, 2))
	}}, func(c *kvtest.Cluster) {
		for i := range 3 {
			c.Restart(i)
			require.NoError(c.T, sim.TryAwaitReady(c, i))
		}
		time.Sleep(5 * time.Second)
		sim.PutTestValue(c, 2, "k", 1)
		scenario(c)
	})
}

// TestSimCopiedDirectory: a copy of a running member's directory serves nothing and is told why.
// The original goes on, and gets every write.
func TestSimCopiedDirectory(t *testing.T) {
	sim.RunFewSeeds(t, 4, func(t *testing.T, seed uint64) {
		twins(t, seed, func(c *kvtest.Cluster) {
			c.PutDisk(3, c.Node(2).Disk().Strict())
			c.Restart(3)
			var err error
			for start := c.Now(); !errors.Is(err, kvstore.ErrJoinRefused); time.Sleep(100 * time.Millisecond) {
				require.Less(c.T, c.Now()-start, time.Minute)
				key := c.Now().String()
				_, err = c.Node(int(seed%3)).DB().Put(ctx, key, []byte("v"), kvstore.All)
				require.NoError(c.T, err)
				require.Contains(c.T, sim.LocalRecords(c, 2), key)
				_, err = c.Node(3).DB().Get(ctx, "k", kvstore.One)
				require.ErrorIs(c.T, err, kvstore.ErrNotReady)
			}
			require.ErrorContains(c.T, sim.TryAwaitReady(c, 3), c.Node(2).Addr())

			c.Stop(2) // a refusal is final: the copy does not slip in during a restart
			time.Sleep(30 * time.Second)
			c.Restart(2)
			require.NoError(c.T, sim.TryAwaitReady(c, 2))

			c.Stop(2) // the error's advice
			c.Stop(3)
			c.Restart(3)
			require.NoError(c.T, sim.TryAwaitReady(c, 3))
			sim.RequireTestValue(c, 3, "k", 1)
		})
	})
}

// TestSimCopyBehindBrokenLink: the copy reaches only a member that the original does not. That one
// hears of the original through the third, so the two make no second quorum.
func TestSimCopyBehindBrokenLink(t *testing.T) {
	twins(t, 1, func(c *kvtest.Cluster) {
		for _, link := range [][2]int{{1, 2}, {0, 3}, {2, 3}} {
			c.Cut(link[0], link[1])
			c.Cut(link[1], link[0])
		}
		time.Sleep(time.Minute)
		c.PutDisk(3, c.Node(2).Disk().Strict())
		c.Restart(3)
		require.ErrorIs(c.T, sim.TryAwaitReady(c, 3), kvstore.ErrJoinRefused)
		sim.PutTestValue(c, 2, "k", 2)
	})
}

// TestSimMovedDirectory: a directory that moves to another machine is no copy, even if the
// connections to the old one never end.
func TestSimMovedDirectory(t *testing.T) {
	for how, within := range map[string]time.Duration{"closed": 2 * time.Second, "vanished": 20 * time.Second} {
		twins(t, 1, func(c *kvtest.Cluster) {
			if how == "vanished" {
				c.Partition([]int{2})
			} else {
				c.Stop(2)
			}
			c.PutDisk(3, c.Node(2).Disk().Strict())
			c.Restart(3)
			start := c.Now()
			require.NoError(c.T, sim.TryAwaitReady(c, 3))
			c.T.Logf("%s: ready after %v", how, c.Now()-start)
			require.Less(c.T, c.Now()-start, within)
			sim.PutTestValue(c, 3, "k", 2)
			if how == "vanished" { // and turns up again: now it is the one too many
				time.Sleep(5 * time.Second)
				c.Heal()
				for start := c.Now(); sim.TryAwaitReady(c, 2) == nil; time.Sleep(100 * time.Millisecond) {
					require.Less(c.T, c.Now()-start, 10*time.Second, "it still serves")
				}
				time.Sleep(time.Minute)
				require.ErrorIs(c.T, sim.TryAwaitReady(c, 2), kvstore.ErrJoinRefused)
			}
			sim.RequireTestValue(c, 3, "k", 2)
		})
	}
}
