//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimWrongClockAtBootLeavesNoTrace: soon after the clock is set right, the node is as well as any other,
// and has saved nothing that would hold its next start back.
func TestSimWrongClockAtBootLeavesNoTrace(t *testing.T) {
	write := func(c *kvtest.Cluster, n int) {
		for i := range n {
			_, _ = c.Node(0).DB().Put(c.T.Context(), fmt.Sprint("key", i), make([]byte, 100))
		}
	}
	for name, scene := range map[string]struct {
		configure func(*kvstore.Options)
		down      func(*kvtest.Cluster)
	}{
		"unsynced writes are lost": {func(o *kvstore.Options) { o.Sync = kvstore.SyncEvery(time.Second) }, func(*kvtest.Cluster) {}},
		"the disk is lost":         {func(*kvstore.Options) {}, func(c *kvtest.Cluster) { c.LoseDisk(1) }},
		"it has missed more than the hints hold": {func(o *kvstore.Options) { o.HintBytes = 1 }, func(c *kvtest.Cluster) {
			write(c, 100)
			c.Restart(1)
			sim.WaitUntil(c, time.Minute, "it learns what it needs", func() bool { return c.Node(1).DB().Metrics().CatchUpAge > 0 })
			c.Crash(1)
		}},
	} {
		for _, wrong := range []time.Duration{time.Hour, -time.Hour} {
			t.Run(fmt.Sprint(name, ", by ", wrong), func(t *testing.T) {
				o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { scene.configure(o) }}
				sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
					well := func() bool { return c.Node(1).DB().Health(t.Context()) == nil }
					write(c, 10)
					c.Crash(1)
					scene.down(c)
					c.Skew(1, wrong)
					c.Restart(1)
					for range 20 { // some arrive before the clocks are compared
						write(c, 1)
						time.Sleep(100 * time.Millisecond)
					}
					time.Sleep(10 * time.Second)
					c.Skew(1, 0)
					sim.WaitUntil(c, time.Minute, "the node recovers", well)
					require.Less(t, probe.ClockUpperBound(c.Node(1).DB()),
						probe.Store(c.Node(0).DB()).Clock.TimestampAtNowPlus(time.Minute))
				})
			})
		}
	}
}

// TestSimIdleClusterBeginsAtTheMedianClock: nobody has stamped anything, so no member has a time to share.
func TestSimIdleClusterBeginsAtTheMedianClock(t *testing.T) {
	for fast := range 3 {
		o := &kvtest.Options{Stopped: true, Configure: func(_ int, o *kvstore.Options) {
			o.Expect, o.Seeds = 3, []string{"n0:1", "n1:1", "n2:1"}
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Skew(fast, time.Hour)
			for i := range 3 {
				c.Restart(i)
			}
			c.Settle()
			for _, n := range c.Nodes() {
				require.WithinDuration(c.T, time.Now(), probe.Store(n.DB()).Clock.PhysicalTime(), time.Second, "node %d, where %d is fast", n.Index, fast)
			}
		})
	}
}

// TestSimTwoFoundersBeginAtTheSlowerClock: two clocks have no median. Stamps are right as soon as the wrong one is.
func TestSimTwoFoundersBeginAtTheSlowerClock(t *testing.T) {
	for _, wrong := range []time.Duration{time.Hour, -time.Hour} {
		o := &kvtest.Options{Nodes: 2, Stopped: true, Configure: func(_ int, o *kvstore.Options) {
			o.Expect, o.Seeds = 2, []string{"n0:1", "n1:1"}
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Skew(1, wrong)
			c.Restart(0)
			c.Restart(1)
			time.Sleep(30 * time.Second)
			c.Skew(1, 0)
			time.Sleep(30 * time.Second)
			for _, n := range c.Nodes() {
				require.WithinDuration(c.T, time.Now(), probe.Store(n.DB()).Clock.PhysicalTime(), time.Second, "node %d, one wrong by %v", n.Index, wrong)
			}
		})
	}
}

// TestSimConfinedSavesNoFastCeiling: a node boots with a fast clock while its data centre is cut off, and takes writes.
func TestSimConfinedSavesNoFastCeiling(t *testing.T) {
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 5, 10, kvstore.All)
		c.Partition(westCentre)
		c.Stop(1)
		c.Skew(1, time.Hour)
		c.Restart(1)
		for i := range 300 {
			_, _ = c.Node(0).DB().Put(ctx, fmt.Sprint("key", i), nil) // only the arrival at node 1 matters
			time.Sleep(50 * time.Millisecond)
			require.Less(c.T, probe.ClockUpperBound(c.Node(1).DB()), probe.Store(c.Node(0).DB()).Clock.TimestampAtNowPlus(time.Minute))
		}
		require.True(c.T, probe.Cluster(c.Node(1).DB()).IsConfinedToOwnDataCentre())
	})
}

// TestSimStartBesideOneFastClock: a node starts, and finds only a member whose clock is fast. It cannot tell which of
// the two is wrong, and must not take values for expired.
func TestSimStartBesideOneFastClock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Stop(0)
		c.Stop(1)
		c.Skew(2, time.Hour)
		c.Restart(0)
		started := probe.Cluster(c.Node(0).DB())
		sim.WaitUntil(c, time.Minute, "the clocks are compared", started.IsClockWrong)
		require.WithinDuration(t, time.Now(), started.NowForExpiry(), time.Second)
	})
}

func TestSimBootClockDefences(t *testing.T) {
	sim.SkipUnlessRulesCanBeDisabled(t)
	launch.RequireTestFailsWithoutRule(t, defences.ComparedFirst, "TestSimWrongClockAtBootLeavesNoTrace")
}
