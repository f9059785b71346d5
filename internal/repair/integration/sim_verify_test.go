//go:build system || invariants

package integration_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDailyComparison checks that two nodes read their data once a day, at a limited rate, although the one that
// started the comparison crashes in the middle of it.
func TestSimDailyComparison(t *testing.T) {
	effort.SkipInQuickRun(t)
	const values, size, bytesPerSecond = 400, 100_000, 8 << 20
	var read atomic.Int64
	o := &kvtest.Options{Nodes: 2, Stall: 5 * time.Minute, Configure: func(_ int, o *kvstore.Options) {
		o.N = 2
		o.Partitions = 16
		o.GossipInterval = 10 * time.Second
		o.SuspectAfter = time.Minute
		countRepairReads(o, &read)
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		began := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), began, values, size))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(2 * sim.TwoRounds)
		read.Store(0)
		passes := func() float64 { return float64(read.Load()) / (2 * values * size) }
		starter := 0
		if probe.Store(c.Node(1).DB()).Self.UID < probe.Store(c.Node(0).DB()).Self.UID {
			starter = 1
		}
		for passes() < 0.1 {
			require.Less(c.T, time.Since(began), 25*time.Hour)
			time.Sleep(time.Second / 2)
		}
		time.Sleep(time.Second / 4)
		c.Crash(starter)
		c.Restart(starter)

		for range 120 {
			before := read.Load()
			time.Sleep(time.Second)
			require.Less(c.T, read.Load()-before, int64(2*bytesPerSecond*5/4))
		}
		require.InDelta(c.T, 1.05, passes(), 0.1, "the pass resumes where it stopped")
		require.Empty(c.T, probe.Store(c.Node(starter).DB()).Keys.ListPrefix(store.KeyVerify))

		time.Sleep(24*time.Hour - time.Since(began))
		require.InDelta(c.T, 1.05, passes(), 0.1, "the other node starts no pass")
	})
}
