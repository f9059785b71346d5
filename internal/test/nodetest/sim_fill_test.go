package nodetest

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimFill: a lost disk comes back as tables, without a lookup of any record, and quickly although
// clients keep the other owners busy.
func TestSimFill(t *testing.T) {
	effort.Long(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys = 5000
		sim.AwaitMembers(c, 3)
		c.Settle()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillNoise(n.DB(), now, keys, 1000))
		}
		time.Sleep(sim.TwoRounds)
		w := &sim.Crowd{C: c, Keys: 10, Nodes: []int{0, 1}, Think: 100 * time.Millisecond}
		w.Start(2)
		defer w.Leave()
		sim.LoseDisk(c, 2)
		c.Settle()
		sim.AwaitComplete(c, 5*time.Second)
		w.Leave()
		m := c.Node(2).DB().Metrics()
		require.GreaterOrEqual(c.T, m.ExchangedReceived, uint64(keys))
		require.Less(c.T, m.ExchangeTokens, uint64(50))
		require.Greater(c.T, m.Engine.IngestedBytes, uint64(keys*1000))
		require.Less(c.T, m.ExchangeBytes, uint64(keys*1200), "the bulk comes once")
		scanned := 0
		for range probe.Store(c.Node(2).DB()).Engine().ScanAbove(0, 1<<63, probe.Store(c.Node(2).DB()).Horizons.Floor(0)) {
			scanned++
		}
		require.Less(c.T, scanned, 100, "the next round reads the tables of the fill")
		time.Sleep(time.Minute)
		sim.RequireSame(c, 0, 2)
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
	for i := range c.Nodes() { // a lazy log keeps what was flushed from being purged
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
	require.Zero(c.T, sim.Tombstones(c))
}

// needed runs a scene that counts deleted keys which have come back: none, but some without the rule.
func needed(t *testing.T, rule string, o *kvtest.Options, scene func(c *kvtest.Cluster) int) {
	t.Run("with "+rule, func(t *testing.T) {
		sim.Few(t, 2, func(t *testing.T, seed uint64) {
			sim.Run(t, seed, o, func(c *kvtest.Cluster) { require.Zero(c.T, scene(c)) })
		})
	})
	t.Run("without", func(t *testing.T) {
		sim.Off(t, rule)
		sim.Run(t, 1, o, func(c *kvtest.Cluster) { require.NotZero(c.T, scene(c), "the rule is not needed") })
	})
}

// TestSimFillOlderCopy: a directory is copied while it is being filled, and the copy is started
// when the others have purged what it holds.
func TestSimFillOlderCopy(t *testing.T) {
	const keys = 100
	var delay atomic.Int64
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = 64
		sim.SlowReads(o, &delay)
	}}
	needed(t, "HealDrop", o, func(c *kvtest.Cluster) int {
		fillTables(c, keys)
		time.Sleep(sim.TwoRounds)
		delay.Store(int64(500 * time.Millisecond))
		sim.LoseDisk(c, 2)
		c.Settle()
		for c.Node(2).DB().Metrics().Healed == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		require.NotZero(c.T, sim.Incomplete(c))
		half := c.Node(2).Disk().CrashSynced()
		delay.Store(0)
		sim.AwaitComplete(c, time.Minute)
		deleteAndPurge(c, keys)
		c.Stop(2)
		c.PutDisk(2, half)
		c.Restart(2)
		c.Settle()
		sim.AwaitComplete(c, time.Minute)
		require.Zero(c.T, c.Node(2).DB().Metrics().ExchangeTokens, "it has not healed by pages")
		return sim.Alive(c, 2, keys)
	})
}

// TestSimFillFromOlderCopy: the owner that would send the bulk is an older copy that nothing has
// exposed yet. What the other one has purged does not reach the new directory.
func TestSimFillFromOlderCopy(t *testing.T) {
	const keys = 30
	sim.Off(t, "OldCopy")
	sim.Off(t, "Exchange")
	needed(t, "FillHighest", nil, func(c *kvtest.Cluster) int {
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
		sim.LoseDisk(c, 2)
		c.Settle()
		sim.AwaitComplete(c, time.Minute)
		return sim.Alive(c, 2, keys)
	})
}
