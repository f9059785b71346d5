package nodetest

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// largeStore runs two owners that take minutes to read their tables, none of which is behind a
// horizon. passed gives the number of partitions in which the horizon has passed them since.
func largeStore(t *testing.T, partitions int, scene func(c *kvtest.Cluster, passed func() int)) {
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = partitions
		slowReads(o, &delay)
	}}
	simulate(t, 1, o, func(c *kvtest.Cluster) {
		waitMembers(c, 2)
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
		long(t)
		off(t, "ShortRounds")
		largeStore(t, partitions, restarting(0))
	})
}

// TestSimRepairAcrossRound: a Repair of a large store goes on although a round ends during one of its steps.
func TestSimRepairAcrossRound(t *testing.T) {
	const keys, missing = 3000, 10
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { slowReads(o, &delay) }}
	simulate(t, 1, o, func(c *kvtest.Cluster) {
		waitMembers(c, 2)
		c.Settle()
		put(c, 0, "key", 1)
		time.Sleep(twoRounds)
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
		same(c, 0, 1)
	})
}

// TestSimRoundOfLargePartition: the merge of one partition takes as long as it needs, and goes on
// where it was when the network has been down.
func TestSimRoundOfLargePartition(t *testing.T) {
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
