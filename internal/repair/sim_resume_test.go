package repair_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// withSlowSources runs a test on nodes that each own a thousand values of a size, in one partition. All but node 2
// read their tables slowly from the moment that it has come back with a loss.
func withSlowSources(t *testing.T, nodes, size int, lose, test func(c *kvtest.Cluster)) {
	var slow atomic.Bool
	o := &kvtest.Options{Nodes: nodes, Stall: time.Hour, Configure: func(i int, o *kvstore.Options) {
		o.N, o.Partitions, o.MemoryBytes = nodes, 1, 2<<20
		if i != 2 {
			o.FS = sim.ThrottleReads(o.FS, 50_000, slow.Load)
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutNoise(c, 1000, size, kvstore.All)
		time.Sleep(sim.TwoRounds)
		for i := range nodes {
			sim.Flush(c, i)
		}
		lose(c)
		slow.Store(true)
		sim.Until(c, time.Minute, "the loss", func() bool { return sim.Incomplete(c) > 0 })
		test(c)
		slow.Store(false)
		sim.RequireSame(c, 0, 2)
	})
}

func rotTables(c *kvtest.Cluster) {
	c.Stop(2)
	for _, name := range sim.Tables(c, 2) {
		sim.Rot(c, 2, name)
	}
	c.Restart(2)
}

// interruptHeal interrupts a heal until it has ended, which must take several times and not too many.
func interruptHeal(c *kvtest.Cluster, interrupt func()) {
	interruptions := 0
	for ; sim.Incomplete(c) > 0; interruptions++ {
		require.Less(c.T, interruptions, 100)
		interrupt()
	}
	require.Greater(c.T, interruptions, 1)
}

// TestSimHealOutlastsEpochs brings epochs that change no owner more often than a heal could end.
func TestSimHealOutlastsEpochs(t *testing.T) {
	bringEpochs := func(c *kvtest.Cluster) {
		mover := probe.Mover(c.Node(0).DB())
		interruptHeal(c, func() {
			time.Sleep(20 * time.Second)
			_, epoch, err := mover.Intent()
			require.NoError(c.T, err)
			_, err = mover.SwapIntent(ctx, epoch, fmt.Append(nil, epoch))
			require.NoError(c.T, err)
		})
	}
	t.Run("by exchanges", func(t *testing.T) { withSlowSources(t, 3, 1000, rotTables, bringEpochs) })
	t.Run("by pages", func(t *testing.T) {
		withSlowSources(t, 3, 8000, func(c *kvtest.Cluster) { sim.LoseDisk(c, 2) }, bringEpochs)
	})
}

// TestSimHealOutlastsChangingSources has one of four sources away at any time, and each in its turn.
func TestSimHealOutlastsChangingSources(t *testing.T) {
	withSlowSources(t, 5, 1000, rotTables, func(c *kvtest.Cluster) {
		sources, turn := []int{0, 1, 3, 4}, 0
		interruptHeal(c, func() {
			c.Partition([]int{sources[turn%len(sources)]})
			time.Sleep(15 * time.Second)
			c.Heal()
			turn++
		})
	})
}
