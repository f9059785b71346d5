//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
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
)

const bulkKeys, bulkValue = 6000, 100

// fillBulk gives the first three nodes a bottom with the keys that put stores among many others, and above
// it the deletes of the former. All of that lies behind the horizon, and nothing is purged.
func fillBulk(c *kvtest.Cluster, deleted int) {
	c.T.Helper()
	for i := range deleted {
		sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
	}
	time.Sleep(time.Second)
	now := time.Now()
	for _, n := range c.Nodes()[:3] {
		require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, bulkKeys, bulkValue))
		require.NoError(c.T, probe.Compact(n.DB()))
	}
	for i := range deleted {
		require.NoError(c.T, c.Node(0).Delete(ctx, fmt.Sprint("key", i), kvstore.All))
	}
	sim.Flush(c, 0, 1, 2)
	time.Sleep(sim.TwoRounds)
	require.True(c.T, sim.LocalRecords(c, 0)["key0"].Tombstone)
}

// TestSimRebuildByBlocks: what the horizon covers comes as it is stored, and the deletes above it come too.
func TestSimRebuildByBlocks(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Partitions = 8 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		fillBulk(c, 20)
		stored := c.Node(0).DB().Metrics().Engine.TableBytes
		sim.RestartWithEmptyDisk(c, 2)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		m := c.Node(2).DB().Metrics()
		require.GreaterOrEqual(c.T, m.ExchangedReceived, uint64(bulkKeys))
		require.Less(c.T, float64(m.ExchangeBytes), 1.1*float64(stored), "as records they take a quarter more")
		require.Zero(c.T, sim.CountLiveKeys(c, 2, 20))
		require.Zero(c.T, m.Engine.CompactedBytes)
		sim.RequireSameRecords(c, 0, 2)
	})
}

// TestSimMoveLosesDeletes: a new owner gets values in blocks and their deletes beside them. It loses the
// deletes, and meanwhile the old owners have purged both.
func TestSimMoveLosesDeletes(t *testing.T) {
	effort.SkipInQuickRun(t)
	const deleted, joiner = 20, 3
	scene := func(t *testing.T) (back int) {
		amongSeven(func(s *stage) []check.Violation {
			fillBulk(s.Cluster, deleted)
			s.hold(allTo(0, 1, joiner))
			s.stream()
			require.Zero(s.T, sim.CountLiveKeys(s.Cluster, joiner, deleted))
			for i := range 3 {
				require.NoError(s.T, probe.Compact(s.Node(i).DB()))
				require.NotContains(s.T, sim.LocalRecords(s.Cluster, i), "key0")
			}
			disk := s.Node(joiner).Disk()
			small := slices.DeleteFunc(sim.TableFilePaths(s.Cluster, joiner), func(name string) bool { return len(sim.ReadFile(s.Cluster, disk, name)) > 4<<10 })
			for _, name := range small {
				sim.CorruptFile(s.Cluster, joiner, name)
			}
			_ = probe.Scrub(s.Node(joiner).DB())
			require.NotZero(s.T, s.pending(joiner))
			s.finish()
			back = sim.CountLiveKeys(s.Cluster, joiner, deleted)
			return nil
		})(t, 1, func(*kvstore.Options) {})
		return back
	}
	t.Run("with StreamForgets", func(t *testing.T) { require.Zero(t, scene(t)) })
	t.Run("without", func(t *testing.T) {
		sim.DisableRule(t, defences.WholePagesDrop)
		require.NotZero(t, scene(t), "the rule is not needed")
	})
}
