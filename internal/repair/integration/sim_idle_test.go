//go:build system || invariants

package integration_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// sumOf adds up a figure of all nodes.
func sumOf(c *kvtest.Cluster, figure func(kvstore.Metrics) uint64) (n uint64) {
	for _, node := range c.Running() {
		n += figure(node.DB().Metrics())
	}
	return n
}

// requireNoWrites lets some rounds pass, which must end, and write nothing.
func requireNoWrites(c *kvtest.Cluster) {
	c.T.Helper()
	written := func(m kvstore.Metrics) uint64 {
		return m.Engine.LogBytes + m.Engine.Syncs + m.Engine.Flushes + m.Engine.Compactions
	}
	before, rounds := sumOf(c, written), c.Node(0).DB().Metrics().Rounds
	time.Sleep(70 * time.Second)
	require.Equal(c.T, before, sumOf(c, written))
	require.Greater(c.T, c.Node(0).DB().Metrics().Rounds, rounds)
}

// TestSimIdleWritesNothing: not when the cluster is empty, nor after puts and deletes, nor while
// values wait for their expiry. Their space comes back all the same.
func TestSimIdleWritesNothing(t *testing.T) {
	effort.SkipInQuickRun(t)
	const data = 1 << 20
	for name, set := range map[string]func(*kvstore.Options){
		"plain":            func(*kvstore.Options) {},
		"causal and async": func(o *kvstore.Options) { o.Conflicts, o.Sync = kvstore.KeepSiblings, kvstore.SyncEvery(time.Second) },
		"sloppy":           func(o *kvstore.Options) { o.SloppyQuorum = true },
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) { set(o) }}, func(c *kvtest.Cluster) {
				c.Settle()
				time.Sleep(40 * time.Second)
				requireNoWrites(c)

				db := c.Node(0).DB()
				tableBytes := func(m kvstore.Metrics) uint64 { return m.Engine.TableBytes }
				sim.FillWithIncompressibleValues(c.T, db, "kept", 10, 10, kvstore.TTL(1000*time.Hour))
				sim.FillWithIncompressibleValues(c.T, db, "expiring", 100, data/100, kvstore.TTL(3*time.Minute))
				require.NoError(c.T, db.Delete(ctx, "kept0"))
				time.Sleep(sim.TwoRounds)
				requireNoWrites(c)
				require.Zero(c.T, sim.CompactAndCountTombstones(c))
				require.Greater(c.T, sumOf(c, tableBytes), uint64(3*data*9/10))

				time.Sleep(20*time.Second + sim.TwoRounds)
				require.Less(c.T, sumOf(c, tableBytes), uint64(3*data/4))
				requireNoWrites(c)
			})
		})
	}
}

// TestSimIdleOutdatesCopies: a cluster does not come to rest at the closed timestamp that first covered a
// write, since a copy of a directory with that stamp may lack the write.
func TestSimIdleOutdatesCopies(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 3, MinDelay: 20 * time.Millisecond, MaxDelay: 20 * time.Millisecond}, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(time.Minute)
		for i := range 3 {
			require.NoError(c.T, c.Node(i).Delete(ctx, fmt.Sprint("key", i)))
			s := probe.Store(c.Node(i).DB())
			for written := s.Clock.Last(); s.Horizons.ForPartition(0).Closed < written; {
				require.Less(c.T, c.Now(), 10*time.Minute)
				time.Sleep(10 * time.Millisecond)
			}
			first := s.Horizons.ForPartition(0).Closed
			time.Sleep(40 * time.Second)
			require.Greater(c.T, s.Horizons.ForPartition(0).Recorded, first)
		}
	})
}

// TestSimIdleRoundsTakeTurns: an idle node with many groups drives only a few rounds at a time, and
// all that are needed as soon as there are writes.
func TestSimIdleRoundsTakeTurns(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, &kvtest.Options{Nodes: 8, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 128 }}, func(c *kvtest.Cluster) {
		c.Settle()
		driver := slices.MinFunc(c.Running(), func(a, b *kvtest.Node) int { // it drives all rounds that it takes part in
			return cmp.Compare(probe.Store(a.DB()).Self.UID, probe.Store(b.DB()).Self.UID)
		}).DB()
		require.Greater(c.T, len(probe.Cluster(driver).View().Groups()), 12)
		time.Sleep(sim.TwoRounds)
		before := driver.Metrics().Rounds
		time.Sleep(30 * time.Second)
		require.InDelta(c.T, 6, driver.Metrics().Rounds-before, 2)

		for i := range 100 {
			require.NoError(c.T, driver.Delete(ctx, fmt.Sprint("key", i)))
		}
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
	})
}

// TestSimHorizonAge: it is low in an idle cluster, whose horizon does not rise. It grows while an owner is
// away, also over a restart, and the status tells of it then.
func TestSimHorizonAge(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.GossipInterval, o.SuspectAfter = 5*time.Second, 30*time.Second }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		status := func() kvstore.Status {
			s, err := c.Node(0).DB().Status(ctx)
			require.NoError(c.T, err)
			require.Equal(c.T, s.HorizonAge.Round(time.Minute), c.Node(0).DB().Metrics().HorizonAge.Round(time.Minute))
			return s
		}
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(5 * time.Minute)
		require.Less(c.T, status().HorizonAge, time.Minute)
		require.NotContains(c.T, status().String(), "horizon")

		c.Crash(2)
		time.Sleep(31 * time.Minute)
		require.Contains(c.T, status().String(), "the horizon is 31m0s old")
		c.Stop(0)
		c.Restart(0)
		require.Greater(c.T, status().HorizonAge, 31*time.Minute)

		c.Restart(2)
		time.Sleep(sim.TwoRounds)
		require.Less(c.T, status().HorizonAge, time.Minute)
	})
}

// TestSimMoveAge: it grows while a joiner copies its partitions, and ends with that.
func TestSimMoveAge(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Spares: 1, Configure: func(_ int, o *kvstore.Options) {
		o.GossipInterval, o.SuspectAfter, o.MoveBytesPerSecond = 5*time.Second, 30*time.Second, 1000
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		sim.FillWithIncompressibleValues(c.T, c.Node(0).DB(), "key", 30, 100_000)
		c.Restart(3)
		joiner := c.Node(3).DB()
		time.Sleep(31 * time.Minute)
		s, err := joiner.Status(ctx)
		require.NoError(c.T, err)
		require.Contains(c.T, s.String(), "n3 has been copying partitions for 31m0s")
		require.InDelta(c.T, s.MoveAge, joiner.Metrics().MoveAge, float64(time.Second))
		require.Zero(c.T, c.Node(0).DB().Metrics().MoveAge)
		for began := c.Now(); joiner.Metrics().MoveAge > 0; time.Sleep(time.Minute) {
			require.Less(c.T, c.Now()-began, time.Hour)
		}
	})
}

// TestSimAgesOfHintsAndCatchingUp: each age grows while its work waits for a member, and ends with that work.
func TestSimAgesOfHintsAndCatchingUp(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.GossipInterval, o.SuspectAfter, o.HintBytes = 5*time.Second, 30*time.Second, 1 // every hint becomes a mark
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		status := func(node int) kvstore.Status {
			s, err := c.Node(node).DB().Status(ctx)
			require.NoError(c.T, err)
			m := c.Node(node).DB().Metrics()
			require.InDelta(c.T, s.HintAge+s.CatchUpAge, m.HintAge+m.CatchUpAge, float64(5*time.Second))
			return s
		}
		c.Stop(2)
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(31 * time.Minute)
		require.Contains(c.T, status(0).String(), "n0 has kept hints for 31m0s")

		c.Stop(1) // with which n2 has to compare too
		c.Restart(2)
		time.Sleep(31 * time.Minute)
		require.Zero(c.T, status(0).HintAge)
		require.Contains(c.T, status(2).String(), "n2 has been catching up for 31m0s")

		c.Restart(1)
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, status(2).CatchUpAge)
	})
}
