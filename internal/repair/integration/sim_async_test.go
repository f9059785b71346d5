//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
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
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// withAsyncSync has writes acknowledged long before they are synced.
func withAsyncSync(o *kvstore.Options) { o.Sync = kvstore.SyncEvery(time.Minute) }

// lapse has two of three owners acknowledge writes, one of which loses them with its
// power, and then answers together with the third.
func lapse(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, sim.CombineOptions(set, withAsyncSync), func(c *kvtest.Cluster) []check.Violation {
		const keys = 10
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Partition([]int{2})
		for i := range keys {
			sim.PutTestValue(c, i%2, fmt.Sprint("key", i), i)
		}
		c.Crash(1)
		c.Heal()
		c.Partition([]int{0})
		c.Restart(1)
		time.Sleep(sim.MaxRedialTime)
		for i := range keys {
			_, _ = c.Node(1+i%2).Get(ctx, fmt.Sprint("key", i))
		}
		c.Heal()
		sim.AwaitDataRecovered(c, 2*time.Minute)
		return c.Violations()
	})
}

// TestSimAsyncPowerCut: under an asynchronous policy an owner that lost power does not count until
// the others have brought it what it may have acknowledged.
func TestSimAsyncPowerCut(t *testing.T) {
	sim.RunFewSeeds(t, 4, func(t *testing.T, seed uint64) {
		require.Empty(t, lapse(t, seed, nil))
	})
}

// TestSimAsyncStorm: the same while clients read and write: one node after the other loses
// power, and the next when the one before is whole again. Nothing acknowledged is lost.
func TestSimAsyncStorm(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunSeedsOfSlowTest(t, 6, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Loss: []float64{0, 0.02}[seed%2], Configure: func(_ int, o *kvstore.Options) { withAsyncSync(o) }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			draw := rand.New(rand.NewPCG(seed, 13))
			w := &sim.RandomClients{C: c, Keys: 12, Nodes: []int{0, 1, 2}, ThinkTime: 10 * time.Millisecond}
			w.Start(5)
			defer w.Stop()
			for range 6 {
				victim := draw.IntN(3)
				time.Sleep(time.Duration(draw.IntN(5000)) * time.Millisecond)
				c.Crash(victim)
				time.Sleep(time.Duration(draw.IntN(20)) * time.Second)
				c.Restart(victim)
				sim.AwaitDataRecovered(c, 2*time.Minute)
			}
			w.Stop()
			c.Settle()
			sim.AwaitConvergence(c, 2*time.Minute)
			c.Check()
		})
	})
}

// TestSimAsyncBlackout: all nodes lose power under an asynchronous policy. What any of them had
// synced is served by all soon, and what had been deleted is not; the loss is reported.
// While one is still away nobody pretends to know.
func TestSimAsyncBlackout(t *testing.T) {
	var recovered, lossy atomic.Int64
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		withAsyncSync(o)
		o.Events = &kvstore.EventListener{Healed: func(i kvstore.DamageInfo) {
			recovered.Add(1)
			if i.Lost {
				lossy.Add(1)
			}
		}}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		const keys = 20
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range keys {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
			sim.PutTestValue(c, i%3, fmt.Sprint("gone", i), i)
		}
		for i := range keys {
			require.NoError(c.T, c.Node(i%3).Delete(ctx, fmt.Sprint("gone", i)))
		}
		time.Sleep(2 * time.Minute) // synced by now
		for i := range keys {
			sim.PutTestValue(c, i%3, fmt.Sprint("late", i), i)
		}
		for i := range c.Nodes() {
			c.Crash(i)
		}
		c.Restart(0)
		c.Restart(1)
		time.Sleep(time.Minute)
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		_, err := c.Node(0).DB().Get(ctx, "key0")
		require.Error(c.T, err)
		require.NotErrorIs(c.T, err, kvstore.ErrNotFound)
		c.Restart(2)
		sim.AwaitDataRecovered(c, time.Minute)
		require.NotZero(c.T, recovered.Load())
		require.NotZero(c.T, lossy.Load())
		c.Settle()
		for i := range keys {
			for n := range c.Nodes() {
				sim.RequireTestValue(c, n, fmt.Sprint("key", i), i, kvstore.Quorum)
				_, err := c.Node(n).DB().Get(ctx, fmt.Sprint("gone", i))
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			}
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), keys+i)
		}
		rounds := func() (n uint64) {
			for _, node := range c.Nodes() {
				n += node.DB().Metrics().Rounds
			}
			return n
		}
		before := rounds()
		time.Sleep(sim.TwoRounds)
		require.Greater(c.T, rounds(), before)
		sim.AwaitConvergence(c, time.Minute)
	})
}

// TestSimAsyncAlone: a node without others goes on at once with what it has.
func TestSimAsyncAlone(t *testing.T) {
	o := &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { withAsyncSync(o) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(2 * time.Minute)
		sim.PutTestValue(c, 0, "late", 2)
		c.Crash(0)
		c.Restart(0)
		c.Ready()
		require.Zero(c.T, sim.CountIncompletePartitions(c))
		sim.RequireTestValue(c, 0, "key", 1)
	})
}

// TestSimAsyncRestart: a node that is closed has synced all, and is whole when it starts
// again. One that lost power says so once, and is whole when it was recovered and closed.
func TestSimAsyncRestart(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { withAsyncSync(o) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range 10 {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
		}
		for i := range c.Nodes() {
			c.Stop(i)
			c.Restart(i)
			require.Zero(c.T, c.Node(i).DB().Metrics().Damages)
			require.Zero(c.T, sim.CountIncompletePartitions(c))
		}
		c.Settle()
		c.Check()
		c.Crash(1)
		c.Restart(1)
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		sim.AwaitDataRecovered(c, time.Minute)
		c.Stop(1)
		c.Restart(1)
		require.Zero(c.T, sim.CountIncompletePartitions(c))
		c.Check()
	})
}

// TestSimAsyncKillCost: after a crash under an asynchronous policy, of one node or of all, the tables that lie
// behind the horizon are not compared, and what was written lately comes back.
func TestSimAsyncKillCost(t *testing.T) {
	effort.SkipInQuickRun(t)
	const stored, size = 2000, 2000
	for _, victims := range [][]int{{2}, {0, 1, 2}} {
		t.Run(fmt.Sprint(len(victims), " crash"), func(t *testing.T) {
			var read atomic.Int64
			o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
				withAsyncSync(o)
				o.MemoryBytes = 64 << 20
				o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
					if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
						read.Add(op.Len)
					}
					return nil
				})
			}}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				now := time.Now()
				for _, n := range c.Nodes() {
					require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, stored, size))
					require.NoError(c.T, probe.Compact(n.DB()))
				}
				time.Sleep(sim.TwoRounds)
				for i := range 10 {
					sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
					require.NoError(c.T, c.Node(0).Set(fmt.Sprint("set", i)).Add(ctx, "a"))
				}
				sim.Flush(c, 0, 1)
				for _, i := range victims {
					c.Crash(i)
				}
				for _, i := range victims {
					c.Restart(i)
				}
				require.NotZero(c.T, sim.CountIncompletePartitions(c))
				read.Store(0)
				sim.AwaitDataRecovered(c, time.Minute)
				scrubs := len(victims) * stored * size // each start reads its tables once, in the background
				require.Less(c.T, read.Load(), int64(scrubs+stored*size/2))
				require.NotZero(c.T, probe.HorizonOf(c.Node(2).DB(), "key0").Recorded)
				sim.RequireSameRecords(c, 0, 2)
			})
		})
	}
}

// TestSimAsyncSnapshot: a snapshot of a running node looks like a crash. The keys that the others
// have deleted and purged since do not come back with it, though nobody remembers its stamps.
func TestSimAsyncSnapshot(t *testing.T) {
	const keys = 30
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { withAsyncSync(o) }}
	putBack := func(c *kvtest.Cluster, snapshot *vfs.Mem) int {
		for i := range 3 {
			c.Stop(i)
		}
		c.PutDisk(2, snapshot)
		for i := range 3 {
			c.Restart(i)
		}
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		return sim.CountLiveKeys(c, 2, keys)
	}
	t.Run("rounds have passed", func(t *testing.T) {
		needed(t, defences.KeptHorizonSame, o, func(c *kvtest.Cluster) int {
			fillTables(c, keys)
			time.Sleep(sim.TwoRounds)
			snapshot := c.Node(2).Disk().CrashSynced()
			deleteAndPurge(c, keys)
			return putBack(c, snapshot)
		})
	})
	t.Run("between closing and merging", func(t *testing.T) {
		needed(t, defences.KeptHorizonSame, o, func(c *kvtest.Cluster) int {
			sim.AwaitMembers(c, 3)
			c.Settle()
			for i := range keys {
				sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
			}
			time.Sleep(sim.TwoRounds)
			for i := range keys {
				require.NoError(c.T, probe.DeleteWithoutHints(fmt.Sprint("key", i), c.Node(0).DB(), c.Node(1).DB()))
			}
			horizon := probe.Store(c.Node(0).DB()).Clock.TimestampForMessage()
			for _, n := range c.Nodes() {
				s := probe.Store(n.DB())
				_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, horizon)
				require.NoError(c.T, err)
			}
			snapshot := c.Node(2).Disk().CrashSynced()
			for _, n := range c.Nodes()[:2] { // what the third one merges is not in its snapshot
				s := probe.Store(n.DB())
				require.NoError(c.T, s.Horizons.AdvanceHorizon(s.Place().Owned, horizon, s.EpochAndLossCount(s.Place().Number), nil))
				require.NoError(c.T, probe.Compact(n.DB()))
			}
			return putBack(c, snapshot)
		})
	})
}
