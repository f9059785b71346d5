package nodetest

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimLazyKillCost: after a crash under a lazy policy, of one node or of all, the tables that lie
// behind the horizon are not compared, and what was written lately comes back.
func TestSimLazyKillCost(t *testing.T) {
	effort.Long(t)
	const stored, size = 2000, 2000
	for _, victims := range [][]int{{2}, {0, 1, 2}} {
		t.Run(fmt.Sprint(len(victims), " crash"), func(t *testing.T) {
			var read atomic.Int64
			o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
				lazily(o)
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
					require.NoError(c.T, probe.FillNoise(n.DB(), now, stored, size))
					require.NoError(c.T, probe.Compact(n.DB()))
				}
				time.Sleep(sim.TwoRounds)
				for i := range 10 {
					sim.Put(c, 0, fmt.Sprint("key", i), i)
					require.NoError(c.T, c.Node(0).Set(fmt.Sprint("set", i)).Add(ctx, "a"))
				}
				sim.Flush(c, 0, 1)
				for _, i := range victims {
					c.Crash(i)
				}
				for _, i := range victims {
					c.Restart(i)
				}
				require.NotZero(c.T, sim.Incomplete(c))
				read.Store(0)
				sim.AwaitComplete(c, time.Minute)
				scrubs := len(victims) * stored * size // each start reads its tables once, in the background
				require.Less(c.T, read.Load(), int64(scrubs+stored*size/2))
				require.NotZero(c.T, probe.HorizonOf(c.Node(2).DB(), "key0").Recorded)
				sim.RequireSame(c, 0, 2)
			})
		})
	}
}

// TestSimLazySnapshot: a snapshot of a running node looks like a crash. The keys that the others
// have deleted and purged since do not come back with it, though nobody remembers its stamps.
func TestSimLazySnapshot(t *testing.T) {
	const keys = 30
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { lazily(o) }}
	putBack := func(c *kvtest.Cluster, snapshot *vfs.Mem) int {
		for i := range 3 {
			c.Stop(i)
		}
		c.PutDisk(2, snapshot)
		for i := range 3 {
			c.Restart(i)
		}
		c.Settle()
		sim.AwaitComplete(c, time.Minute)
		return sim.Alive(c, 2, keys)
	}
	t.Run("rounds have passed", func(t *testing.T) {
		needed(t, "SameHorizon", o, func(c *kvtest.Cluster) int {
			fillTables(c, keys)
			time.Sleep(sim.TwoRounds)
			snapshot := c.Node(2).Disk().CrashSynced()
			deleteAndPurge(c, keys)
			return putBack(c, snapshot)
		})
	})
	t.Run("between a promise and its merge", func(t *testing.T) {
		needed(t, "SameHorizon", o, func(c *kvtest.Cluster) int {
			sim.AwaitMembers(c, 3)
			c.Settle()
			for i := range keys {
				sim.Put(c, 0, fmt.Sprint("key", i), i)
			}
			time.Sleep(sim.TwoRounds)
			for i := range keys {
				require.NoError(c.T, probe.DeleteQuietly(fmt.Sprint("key", i), c.Node(0).DB(), c.Node(1).DB()))
			}
			horizon := probe.Store(c.Node(0).DB()).Clock.Now()
			for _, n := range c.Nodes() {
				s := probe.Store(n.DB())
				_, err := s.Horizons.Promise(s.Place().Owned, horizon)
				require.NoError(c.T, err)
			}
			snapshot := c.Node(2).Disk().CrashSynced()
			for _, n := range c.Nodes()[:2] { // what the third one merges is not in its snapshot
				s := probe.Store(n.DB())
				require.NoError(c.T, s.Horizons.Record(s.Place().Owned, horizon, s.Moment(s.Place().Number), nil))
				require.NoError(c.T, probe.Compact(n.DB()))
			}
			return putBack(c, snapshot)
		})
	})
}
