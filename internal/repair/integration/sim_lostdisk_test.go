//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimLostDisk: a node that comes back under load with an empty disk takes its place
// again when the others have found out that it was gone. It answers for nothing until it
// has all of it, deletes included, and no write is lost.
func TestSimLostDisk(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			const keys = 60
			fillTables(c, keys)
			w := &sim.RandomClients{C: c, Keys: keys / 4, Nodes: []int{0, 1, 2}, ThinkTime: 20 * time.Millisecond}
			w.Start(4)
			defer w.Stop()
			time.Sleep(time.Second)
			lost := int(seed % 3)
			if lost == 0 { // it has no seeds, so it would form a cluster of its own
				lost = 1
			}
			sim.RestartWithEmptyDisk(c, lost)
			c.Settle()
			require.NotZero(c.T, sim.CountIncompletePartitions(c))
			sim.AwaitDataRecovered(c, time.Minute)
			require.Equal(c.T, uint64(1), c.Node(lost).DB().Metrics().Damages)
			time.Sleep(time.Second)
			w.Stop()
			c.Settle()
			sim.AwaitConvergence(c, time.Minute)
			for k := range keys {
				_, err := c.Node(lost).Get(ctx, fmt.Sprint("key", k), kvstore.All)
				if err != nil {
					require.ErrorIs(c.T, err, kvstore.ErrNotFound)
				}
			}
			time.Sleep(sim.TwoRounds)
			require.Zero(c.T, sim.CompactAndCountTombstones(c))
			c.Check()
		})
	})
}

// TestSimLostDiskAgain: nodes lose their disks one after the other, each as soon as the
// last one is whole, until nobody has the disk it began with; now and then one loses the
// new disk too, or power, before it is whole.
func TestSimLostDiskAgain(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunSeedsOfSlowTest(t, 5, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Nodes: 5, Configure: func(i int, o *kvstore.Options) {
			o.MaxRequest, o.Seeds = 2*time.Second, nil
			for j := range 5 {
				if i > 0 {
					o.Seeds = append(o.Seeds, fmt.Sprintf("n%d:1", j))
				}
			}
		}}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 5)
			c.Settle()
			w := &sim.RandomClients{C: c, Keys: 20, Nodes: []int{0, 1, 2, 3, 4}, ThinkTime: 20 * time.Millisecond}
			w.Start(5)
			defer w.Stop()
			for i := 1; i < 5; i++ {
				time.Sleep(time.Second)
				sim.RestartWithEmptyDisk(c, i)
				switch (int(seed) + i) % 3 {
				case 0:
					time.Sleep(13 * time.Second) // it may have been taken in by now
					c.Crash(i)
					c.Restart(i)
				case 1:
					time.Sleep(12 * time.Second)
					sim.RestartWithEmptyDisk(c, i)
				}
				c.Settle()
				sim.AwaitDataRecovered(c, 2*time.Minute)
			}
			w.Stop()
			sim.AwaitConvergence(c, time.Minute)
			c.Check()
		})
	})
}

// TestSimLostDiskCentres: when a data centre loses its only copy of a key, or one of three,
// it gets it from the others.
func TestSimLostDiskCentres(t *testing.T) {
	for _, tt := range []struct {
		n    int
		lost []int
	}{{1, []int{1}}, {3, []int{3}}} {
		o := &kvtest.Options{Nodes: 3 * tt.n, Configure: func(i int, o *kvstore.Options) { o.N, o.DataCenter = tt.n, fmt.Sprint("dc", i%3) }}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3*tt.n)
			c.Settle()
			sim.PutTestValue(c, 0, "key", 1)
			for _, i := range tt.lost {
				sim.RestartWithEmptyDisk(c, i)
			}
			c.Settle()
			sim.AwaitDataRecovered(c, time.Minute)
			for _, i := range tt.lost {
				sim.RequireTestValue(c, i, "key", 1, kvstore.LocalOne)
			}
		})
	}
}

// TestSimCentreCutOff: two of the three nodes of a data centre that are cut off, and go on
// at LocalQuorum, are not both replaced: there would be two quorums.
func TestSimCentreCutOff(t *testing.T) {
	o := &kvtest.Options{Nodes: 8, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.DataCenter = fmt.Sprint("dc", i%2)
		if i >= 6 { // with empty disks
			o.NodeID, o.DataCenter = []string{"n1", "n3"}[i-6], "dc1"
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		for i := range 6 {
			c.Restart(i)
		}
		c.Settle()
		sim.AwaitFirstNodesJoined(c, 6)
		c.Partition([]int{1, 3})
		for k := range 10 {
			key := fmt.Sprint("key", k)
			_, err := c.Node(1).Put(ctx, key, check.NewTestValue(key, k, 80), kvstore.LocalQuorum)
			require.NoError(c.T, err)
		}
		time.Sleep(20 * time.Second)
		c.Restart(6)
		c.Restart(7)
		time.Sleep(time.Minute)
		_, old := c.Node(1).DB().Put(ctx, "both", []byte("v"), kvstore.LocalQuorum)
		_, heirs := c.Node(6).DB().Put(ctx, "both", []byte("v"), kvstore.LocalQuorum)
		require.False(c.T, old == nil && heirs == nil)
		c.Heal()
		time.Sleep(time.Minute)
		for k := range 10 {
			sim.RequireTestValue(c, 5, fmt.Sprint("key", k), k, kvstore.LocalQuorum)
		}
	})
}

// TestSimLostDiskFound: the disk that was given up turns up again, when another one has
// its place. It is told so, and answers for nothing any more.
func TestSimLostDiskFound(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for k := range 20 {
			sim.PutTestValue(c, k%3, fmt.Sprint("key", k), k)
		}
		c.Crash(2)
		old := c.Node(2).Disk()
		sim.RestartWithEmptyDisk(c, 2)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		for k := range 20 {
			sim.PutTestValue(c, k%3, fmt.Sprint("key", k), 100+k)
		}
		c.Stop(2)
		c.PutDisk(2, old)
		c.Restart(2)
		require.Error(c.T, sim.TryAwaitReady(c, 2))
		_, err := c.Node(2).DB().Put(ctx, "other", nil, kvstore.One)
		require.ErrorIs(c.T, err, kvstore.ErrNotReady)
		require.False(c.T, kvstore.Retryable(err))
		err = sim.TryAwaitReady(c, 2)
		require.ErrorIs(c.T, err, kvstore.ErrJoinRefused)
		require.ErrorIs(c.T, err, topology.ErrNameTaken)
		c.Crash(2)
		c.Restart(2) // that is known now
		require.ErrorIs(c.T, sim.TryAwaitReady(c, 2), topology.ErrNameTaken)
		for k := range 20 {
			sim.RequireTestValue(c, k%2, fmt.Sprint("key", k), 100+k)
		}
	})
}

// TestSimLostDiskHints: what was kept for the node that lost its disk, sloppy-quorum hints too,
// reaches the one that took its place.
func TestSimLostDiskHints(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Nodes: 5, Configure: func(_ int, o *kvstore.Options) { o.SloppyQuorum = true }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 5)
			c.Settle()
			away := []int{1, 2}
			for _, i := range away {
				c.Crash(i)
			}
			time.Sleep(20 * time.Second)
			for k := range 40 {
				key := fmt.Sprint("key", k)
				_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, k, 80), kvstore.Sloppy)
				require.NoError(c.T, err)
			}
			require.NotZero(c.T, c.Node(0).DB().Metrics().PendingHints+c.Node(3).DB().Metrics().PendingHints+c.Node(4).DB().Metrics().PendingHints)
			c.LoseDisk(1)
			for _, i := range away {
				c.Restart(i)
			}
			c.Settle()
			sim.AwaitDataRecovered(c, time.Minute)
			sim.AwaitHintsDelivered(c, time.Minute)
			sim.AwaitConvergence(c, time.Minute)
			for k := range 40 {
				sim.RequireTestValue(c, 1, fmt.Sprint("key", k), k, kvstore.All)
			}
			c.Check()
		})
	})
}

// lostDisk has a write known to the first owner and to one that then loses its disk; it
// is read through the one that missed it.
func lostDisk(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Partition([]int{1})
		for k := range 10 {
			key := fmt.Sprint("key", k)
			_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, k, 80))
			require.NoError(c.T, err)
		}
		c.Crash(2)
		c.Heal()
		c.LoseDisk(2)
		time.Sleep(sim.MaxRedialTime)
		c.Restart(2)
		c.Settle()
		time.Sleep(sim.MaxRedialTime)
		c.Crash(0)
		for k := range 10 {
			_, _ = c.Node(1).Get(ctx, fmt.Sprint("key", k))
		}
		c.Restart(0)
		c.Settle()
		return c.Violations()
	})
}

// TestSimLostDiskTwo: of two nodes that lose their disks at once one waits for the other,
// which can have its data back only when the old directory of the second is there again.
func TestSimLostDiskTwo(t *testing.T) {
	o := &kvtest.Options{Nodes: 5, Configure: func(i int, o *kvstore.Options) { o.MaxRequest = 2 * time.Second }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 5)
		c.Settle()
		for k := range 40 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", k), k)
		}
		c.Crash(1)
		c.Crash(2)
		old := map[int]*vfs.Mem{1: c.Node(1).Disk(), 2: c.Node(2).Disk()}
		sim.RestartWithEmptyDisk(c, 2)
		sim.RestartWithEmptyDisk(c, 1)
		wait := func(what string, ok func() bool) {
			for start := c.Now(); !ok(); time.Sleep(100 * time.Millisecond) {
				require.Less(c.T, c.Now()-start, 2*time.Minute, what)
			}
		}
		denied, let := 0, 0
		wait("one is let in, the other one not", func() bool {
			let = 0
			for _, i := range []int{1, 2} {
				if err := sim.TryAwaitReady(c, i); err == nil {
					let++
				} else if errors.Is(err, topology.ErrTooManyLost) {
					denied = i
				}
			}
			return denied > 0 && let == 1
		})
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		c.Crash(denied)
		c.PutDisk(denied, old[denied])
		c.Restart(denied)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		sim.AwaitConvergence(c, time.Minute)
		for k := range 40 {
			sim.RequireTestValue(c, 3-denied, fmt.Sprint("key", k), k, kvstore.All)
		}
		c.Check()
	})
}

// TestSimLostDiskMark: a node that took a place and has not all data yet takes no writes,
// also when the table is lost in which it had noted that.
func TestSimLostDiskMark(t *testing.T) {
	o := &kvtest.Options{Nodes: 5, Configure: func(i int, o *kvstore.Options) { o.MaxRequest = 2 * time.Second }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 5)
		c.Settle()
		for k := range 40 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", k), k)
		}
		c.Crash(1) // a whole owner less than it takes
		sim.RestartWithEmptyDisk(c, 2)
		require.NoError(c.T, sim.TryAwaitReady(c, 2))
		time.Sleep(20 * time.Second)
		sim.Flush(c, 2)
		for range 2 {
			require.True(c.T, probe.IsReplacingLostNode(c.Node(2).DB()))
			c.Stop(2)
			for _, name := range sim.TableFilePaths(c, 2) {
				require.NoError(c.T, c.Node(2).Disk().Remove(name))
			}
			c.Restart(2)
			require.NoError(c.T, sim.TryAwaitReady(c, 2))
			time.Sleep(20 * time.Second) // it writes its own state again
		}
		require.True(c.T, probe.IsReplacingLostNode(c.Node(2).DB()))
		c.Restart(1)
		c.Settle()
		sim.AwaitDataRecovered(c, 2*time.Minute)
		require.False(c.T, probe.IsReplacingLostNode(c.Node(2).DB()))
		sim.AwaitConvergence(c, time.Minute)
		c.Check()
	})
}

// putShared writes five keys whose owners are the first three nodes, and gives them.
func putShared(c *kvtest.Cluster) (keys []string) {
	c.T.Helper()
	for i := 0; len(keys) < 5; i++ {
		key := fmt.Sprint("key", i)
		if owners := sim.OwnersOf(c, key); slices.Contains(owners, 0) && slices.Contains(owners, 1) && slices.Contains(owners, 2) {
			keys = append(keys, key)
			sim.PutTestValue(c, 0, key, i)
		}
	}
	return keys
}

// TestSimLostDiskApart: all owners of some keys are apart from the majority, which gives
// the place of one of them away, and forget deletes meanwhile. Who takes the place then
// closes what it learns to be forgotten: a horizon is never above the closed timestamp.
func TestSimLostDiskApart(t *testing.T) {
	o := &kvtest.Options{Nodes: 8, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		if i == 7 {
			o.NodeID, o.Seeds = "n2", []string{"n3:1", "n4:1"}
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		for i := range 7 {
			c.Restart(i)
		}
		c.Settle()
		sim.AwaitFirstNodesJoined(c, 7)
		keys := putShared(c)
		c.Partition([]int{0, 1, 2})
		time.Sleep(20 * time.Second)
		c.Restart(7)
		require.NoError(c.T, sim.TryAwaitReady(c, 7))
		for _, key := range keys {
			require.NoError(c.T, c.Node(0).Delete(ctx, key))
		}
		time.Sleep(sim.TwoRounds)
		for _, key := range keys {
			require.Greater(c.T, probe.HorizonOf(c.Node(0).DB(), key).Recorded, probe.HorizonOf(c.Node(7).DB(), key).Closed)
		}
		c.Crash(2) // nobody's node any more
		c.Heal()
		c.Settle()
		sim.AwaitDataRecovered(c, 2*time.Minute)
		for _, key := range keys {
			h := probe.HorizonOf(c.Node(7).DB(), key)
			require.NotZero(c.T, h.Recorded)
			require.LessOrEqual(c.T, h.Recorded, h.Closed)
			_, err := c.Node(7).Get(ctx, key, kvstore.All)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		}
		c.Check()
	})
}

// followedAlive has two of five nodes apart, among themselves a quorum of some keys, and
// one that takes the place of one of them at the others.
func followedAlive(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return followed(t, seed, set, "n2")
}

// followedTwice is followedAlive, with both places taken.
func followedTwice(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return followed(t, seed, set, "n2", "n1")
}

func followed(t *testing.T, seed uint64, set func(*kvstore.Options), names ...string) []check.Violation {
	o := kvtest.Options{Nodes: 5 + len(names), Stopped: true, Configure: func(i int, o *kvstore.Options) {
		if i >= 5 {
			o.NodeID = names[i-5]
		}
	}}
	return sim.RunScenario(t, seed, o, set, func(c *kvtest.Cluster) []check.Violation {
		for i := range 5 {
			c.Restart(i)
		}
		c.Settle()
		sim.AwaitFirstNodesJoined(c, 5)
		keys := putShared(c)
		c.Partition([]int{1, 2})
		time.Sleep(20 * time.Second)
		for i := range names {
			c.Restart(5 + i)
		}
		time.Sleep(40 * time.Second)
		for round := range 3 {
			for i, key := range keys {
				_, _ = c.Node(0).Put(ctx, key, check.NewTestValue(key, 1000+10*round+i, 80))
				_, _ = c.Node(1).Get(ctx, key)
			}
		}
		c.Heal()
		time.Sleep(sim.MaxRedialTime)
		for i := range names { // of two with one name one has no place any more
			for _, node := range []int{2 - i, 5 + i} {
				if sim.TryAwaitReady(c, node) != nil {
					c.Crash(node)
				}
			}
		}
		return c.Violations()
	})
}

// TestSimLostDiskMoved: all members were restarted at other addresses, as in containers, so the
// epoch knows none of these. A lost disk is replaced all the same.
func TestSimLostDiskMoved(t *testing.T) {
	where := func(life, i int) string { return fmt.Sprintf("life%d-%d:1", life, i) }
	life := 0
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		o.Listen, o.Seeds = where(life, i), nil
		for j := range 3 {
			if j != i && (i > 0 || life > 0) {
				o.Seeds = append(o.Seeds, where(life, j))
			}
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		for i := range 3 {
			c.Stop(i)
		}
		life++
		for i := range 3 {
			c.Restart(i)
		}
		c.Settle()
		sim.RestartWithEmptyDisk(c, 1)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		_, err := c.Node(1).Get(ctx, "k", kvstore.All)
		require.NoError(c.T, err)
		c.Check()
	})
}

// TestSimRebuild: a lost disk comes back as tables, without a lookup of any record, and quickly although
// clients keep the other owners busy.
func TestSimRebuild(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys = 5000
		sim.AwaitMembers(c, 3)
		c.Settle()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, keys, 1000))
		}
		time.Sleep(sim.TwoRounds)
		w := &sim.RandomClients{C: c, Keys: 10, Nodes: []int{0, 1}, ThinkTime: 100 * time.Millisecond}
		w.Start(2)
		defer w.Stop()
		sim.RestartWithEmptyDisk(c, 2)
		c.Settle()
		sim.AwaitDataRecovered(c, 5*time.Second)
		w.Stop()
		m := c.Node(2).DB().Metrics()
		require.GreaterOrEqual(c.T, m.ExchangedReceived, uint64(keys))
		require.Less(c.T, m.ExchangeTokens, uint64(50))
		require.Greater(c.T, m.Engine.IngestedBytes, uint64(keys*1000))
		require.Less(c.T, m.ExchangeBytes, uint64(keys*1200), "the bulk comes once")
		scanned := 0
		for range probe.Store(c.Node(2).DB()).Engine().ScanAbove(0, 1<<63, probe.Store(c.Node(2).DB()).Horizons.HorizonAsDot(0)) {
			scanned++
		}
		require.Less(c.T, scanned, 100, "the next round reads the tables of the rebuild")
		time.Sleep(time.Minute)
		sim.RequireSameRecords(c, 0, 2)
	})
}

// deleteAndPurge deletes the keys that put stored, and has all nodes forget them.
func deleteAndPurge(c *kvtest.Cluster, keys int) {
	c.T.Helper()
	for i := range keys {
		require.NoError(c.T, c.Node(1).Delete(ctx, fmt.Sprint("key", i), kvstore.All))
	}
	sim.Flush(c, 0, 1, 2)
	time.Sleep(sim.TwoRounds)
	for i := range c.Nodes() { // an asynchronous log keeps what was flushed from being purged
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
	require.Zero(c.T, sim.CompactAndCountTombstones(c))
}

// needed runs a scene that counts deleted keys which have come back: none, but some without the rule.
func needed(t *testing.T, rule defences.Rule, o *kvtest.Options, scene func(c *kvtest.Cluster) int) {
	t.Run("with "+string(rule), func(t *testing.T) {
		sim.RunFewSeeds(t, 2, func(t *testing.T, seed uint64) {
			sim.Run(t, seed, o, func(c *kvtest.Cluster) { require.Zero(c.T, scene(c)) })
		})
	})
	t.Run("without", func(t *testing.T) {
		sim.DisableRule(t, rule)
		sim.Run(t, 1, o, func(c *kvtest.Cluster) { require.NotZero(c.T, scene(c), "the rule is not needed") })
	})
}

// TestSimRebuildOfStaleDirectory: a directory is copied while it is being rebuilt, and the copy is started
// when the others have purged what it holds.
func TestSimRebuildOfStaleDirectory(t *testing.T) {
	const keys = 100
	var delay atomic.Int64
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = 64
		sim.DelayTableReads(o, &delay)
	}}
	needed(t, defences.IncompleteOwnerDrop, o, func(c *kvtest.Cluster) int {
		fillTables(c, keys)
		time.Sleep(sim.TwoRounds)
		delay.Store(int64(500 * time.Millisecond))
		sim.RestartWithEmptyDisk(c, 2)
		c.Settle()
		for c.Node(2).DB().Metrics().Healed == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		half := c.Node(2).Disk().CrashSynced()
		delay.Store(0)
		sim.AwaitDataRecovered(c, time.Minute)
		deleteAndPurge(c, keys)
		c.Stop(2)
		c.PutDisk(2, half)
		c.Restart(2)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		require.Zero(c.T, c.Node(2).DB().Metrics().ExchangeTokens, "it has not recovered by pages")
		return sim.CountLiveKeys(c, 2, keys)
	})
}

// TestSimRebuildFromStaleDirectory: the owner that would send the bulk is a stale copy that nothing has
// exposed yet. What the other one has purged does not reach the new directory.
func TestSimRebuildFromStaleDirectory(t *testing.T) {
	const keys = 30
	sim.DisableRule(t, defences.StaleDirectory)
	sim.DisableRule(t, defences.ExchangeAtACut)
	needed(t, defences.RebuildHighest, nil, func(c *kvtest.Cluster) int {
		fillTables(c, keys)
		time.Sleep(sim.TwoRounds)
		c.Stop(0)
		older := c.Node(0).Disk().CrashSynced()
		c.Restart(0)
		c.Settle()
		deleteAndPurge(c, keys)
		c.Crash(2)
		c.Stop(0)
		c.PutDisk(0, older)
		c.Restart(0)
		sim.RestartWithEmptyDisk(c, 2)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		return sim.CountLiveKeys(c, 2, keys)
	})
}

// TestSimRebuildInTurnsFromStaleDirectory is like TestSimRebuildFromStaleDirectory, with sources that take turns.
// Either of them thus sends the bulk of some pages.
func TestSimRebuildInTurnsFromStaleDirectory(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys = 100
	sim.DisableRule(t, defences.StaleDirectory)
	sim.DisableRule(t, defences.ExchangeAtACut)
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = 1
		o.MemoryBytes = 256 << 20
	}}
	for source := range 2 {
		t.Run(fmt.Sprint("n", source), func(t *testing.T) {
			needed(t, defences.RebuildHighest, o, func(c *kvtest.Cluster) int {
				sim.PutIncompressible(c, 2000, 10_000, kvstore.All)
				fillTables(c, keys)
				time.Sleep(sim.TwoRounds)
				c.Stop(source)
				older := c.Node(source).Disk().CrashSynced()
				c.Restart(source)
				c.Settle()
				deleteAndPurge(c, keys)
				c.Crash(2)
				c.Stop(source)
				c.PutDisk(source, older)
				c.Restart(source)
				sim.RestartWithEmptyDisk(c, 2)
				c.Settle()
				sim.AwaitDataRecovered(c, time.Minute)
				return sim.CountLiveKeys(c, 2, keys)
			})
		})
	}
}
