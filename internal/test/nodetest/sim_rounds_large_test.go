package nodetest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// largeStore runs two owners that take minutes to read their tables, none of which is behind a
// horizon. passed gives the number of partitions in which the horizon has passed them since.
func largeStore(t *testing.T, partitions int, scene func(c *kvtest.Cluster, passed func() int)) {
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = partitions
		sim.SlowReads(o, &delay)
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillNoise(n.DB(), now, 2000, 4000))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		delay.Store(int64(500 * time.Millisecond))
		defer delay.Store(0)
		scene(c, func() (n int) {
			for _, floor := range probe.Store(c.Node(0).DB()).Horizons.Floors() {
				if floor.Stamp >= vclock.NewStamp(now) {
					n++
				}
			}
			return n
		})
	})
}

// TestSimRoundsOfLargeStore: rounds end where a comparison of everything takes far longer than
// the nodes run between two restarts.
func TestSimRoundsOfLargeStore(t *testing.T) {
	effort.Long(t)
	const partitions = 16
	restarting := func(want int) func(c *kvtest.Cluster, passed func() int) {
		return func(c *kvtest.Cluster, passed func() int) {
			for i := 0; i < 12 && passed() < partitions; i++ {
				time.Sleep(2 * time.Minute)
				c.T.Logf("%d partitions after %v", passed(), c.Now())
				c.Stop(i % 2)
				c.Restart(i % 2)
			}
			require.Equal(c.T, want, passed())
		}
	}
	largeStore(t, partitions, restarting(partitions))
	t.Run("the rule is needed", func(t *testing.T) {
		effort.Long(t)
		sim.Off(t, "ShortRounds")
		largeStore(t, partitions, restarting(0))
	})
}

// TestSimRepairAcrossRound: a Repair of a large store goes on although a round ends during one of its steps.
func TestSimRepairAcrossRound(t *testing.T) {
	const keys, missing = 3000, 10
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { sim.SlowReads(o, &delay) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		sim.Put(c, 0, "key", 1)
		time.Sleep(sim.TwoRounds)
		old := time.Now().Add(-time.Minute)
		for i, n := range c.Nodes() {
			require.NoError(c.T, probe.Fill(n.DB(), old, keys, 500, func(k int, stamp uint64) uint64 {
				if i == 1 && k%(keys/missing) == 0 {
					return 0
				}
				return stamp
			}))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		delay.Store(int64(50 * time.Millisecond))
		defer delay.Store(0)
		driven := make(chan error, 1)
		time.AfterFunc(100*time.Millisecond, func() {
			driven <- errors.Join(append(probe.DriveRounds(c.Node(0).DB()), probe.DriveRounds(c.Node(1).DB())...)...)
		})
		for _, err := range c.Node(1).DB().Repair(ctx) {
			require.NoError(c.T, err)
		}
		require.NoError(c.T, <-driven)
		sim.RequireSame(c, 0, 1)
	})
}

// TestSimRoundOfLargePartition: the merge of one partition takes as long as it needs, and goes on
// where it was when the network has been down.
func TestSimRoundOfLargePartition(t *testing.T) {
	effort.Long(t)
	largeStore(t, 1, func(c *kvtest.Cluster, passed func() int) {
		time.Sleep(100 * time.Second)
		c.Partition([]int{0})
		time.Sleep(15 * time.Second)
		c.Heal()
		for start := c.Now(); passed() == 0; time.Sleep(time.Second) {
			require.Less(c.T, c.Now()-start, 30*time.Minute)
		}
		c.T.Logf("after %v", c.Now())
		require.Greater(c.T, c.Now(), 11*time.Minute, "the partition is not large")
		for _, n := range c.Nodes() {
			require.Zero(c.T, n.DB().Metrics().FailedRounds)
		}
	})
}

// TestSimMergeEndsWithItsEpoch: no work goes into a round that cannot be recorded any more.
func TestSimMergeEndsWithItsEpoch(t *testing.T) {
	sim.Off(t, "Exchange") // so that all exchanges are of merges
	largeStore(t, 1, func(c *kvtest.Cluster, _ func() int) {
		exchangesIn := func(d time.Duration) uint64 {
			count := func() uint64 { return c.Node(0).DB().Metrics().Exchanges + c.Node(1).DB().Metrics().Exchanges }
			before := count()
			time.Sleep(d)
			return count() - before
		}
		time.Sleep(100 * time.Second)
		require.Positive(c.T, exchangesIn(15*time.Second))
		for _, err := range c.Node(0).DB().Change(ctx, kvstore.Change{Weights: map[string]float64{"n0": 2}}) {
			require.NoError(c.T, err)
		}
		time.Sleep(10 * time.Second)
		require.Zero(c.T, exchangesIn(15*time.Second))
	})
}

// TestSimRoundsWaitForHints: beside clients a round lets hints go first, but not for ever.
func TestSimRoundsWaitForHints(t *testing.T) {
	effort.Long(t)
	sim.Run(t, 1, &kvtest.Options{Nodes: 3}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		driver := slices.MinFunc(c.Nodes(), func(a, b *kvtest.Node) int {
			return cmp.Compare(probe.Store(a.DB()).Self.UID, probe.Store(b.DB()).Self.UID)
		})
		db, away, n := driver.DB(), (driver.Index+1)%3, 0
		write := func(bytes int) {
			n++
			_, err := db.Put(ctx, fmt.Sprint("key", n), make([]byte, bytes))
			require.NoError(c.T, err)
		}
		promisedAfter := func(d time.Duration) uint64 {
			for until := c.Now() + d; c.Now() < until; time.Sleep(200 * time.Millisecond) {
				write(1)
			}
			require.Positive(c.T, db.Metrics().PendingHints)
			return probe.Store(db).Horizons.At(0).Promised
		}
		c.Crash(away)
		for range 300 {
			write(32 << 10)
		}
		before := promisedAfter(40 * time.Second)
		c.Restart(away)
		c.SlowDisk(away, 100*time.Millisecond)
		defer c.SlowDisk(away, 0)
		require.Equal(c.T, before, promisedAfter(29*time.Second))
		require.Greater(c.T, promisedAfter(40*time.Second), before)
	})
}
