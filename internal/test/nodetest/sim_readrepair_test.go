package nodetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// staleOwner has an owner with a slow disk miss writes, small and large ones, and then
// reads at Quorum through it. They do not wait for that disk.
func staleOwner(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		const keys = 20
		missKeys(c, keys, 2)
		c.SlowDisk(2, 300*time.Millisecond)
		start := c.Now()
		for i := range keys {
			it, err := c.Node(2).Get(ctx, fmt.Sprint("key", i))
			require.NoError(c.T, err)
			require.True(c.T, it.Found())
		}
		reads := check.Expected{Phases: []check.Phase{{Name: "reads", From: start, To: c.Now(), Calls: keys, Success: 1, Within: 50 * time.Millisecond, Quantile: 1}}}
		c.SlowDisk(2, 0)
		time.Sleep(5 * time.Second)
		return append(check.Liveness(c.History(), reads), sim.Differences(c, check.Exchanged)...)
	})
}

// missKeys has one node miss the writes of some keys.
func missKeys(c *kvtest.Cluster, keys, node int) {
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	c.Partition([]int{node})
	for i := range keys {
		key := fmt.Sprint("key", i)
		_, err := c.Node((node+1)%len(c.Nodes())).Put(ctx, key, check.Value(key, i, 80+i%2*2000))
		require.NoError(c.T, err)
	}
	c.Heal()
	time.Sleep(sim.Redialed)
	c.Settle()
}

// TestSimReadRepair: without hints, exchanges and rounds, one read of a key repairs the
// owners that it finds to be stale, whether or not it waits for them.
func TestSimReadRepair(t *testing.T) {
	sim.Off(t, "Hints")
	sim.Off(t, "Exchange")
	sim.Off(t, "Rounds")
	for _, nodes := range []int{3, 5} {
		for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.All} {
			t.Run(fmt.Sprint(nodes, " owners, ", level), func(t *testing.T) {
				o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.N = nodes }}
				sim.Run(t, 1, o, func(c *kvtest.Cluster) {
					const keys, stale = 20, 2
					missKeys(c, keys, stale)
					require.Equal(c.T, keys, diverged(c))
					reader := stale // at Quorum it asks itself
					if level == kvstore.All {
						reader = 0
					}
					before := c.Node(reader).DB().Metrics().WriteBacks
					for i := range keys {
						get := fmt.Sprint("key", i)
						it, err := c.Node(reader).Get(ctx, get, level)
						require.NoError(c.T, err)
						require.Equal(c.T, string(check.Value(get, i, 80+i%2*2000)), string(it.Value))
					}
					require.Equal(c.T, uint64(keys), c.Node(reader).DB().Metrics().WriteBacks-before)
					time.Sleep(time.Second)
					require.Empty(c.T, sim.Differences(c, check.Exchanged))
					for i := range keys { // there is nothing left to repair
						_, err := c.Node(reader).Get(ctx, fmt.Sprint("key", i), level)
						require.NoError(c.T, err)
					}
					require.Equal(c.T, uint64(keys), c.Node(reader).DB().Metrics().WriteBacks-before)
				})
			})
		}
	}
}

// TestSimReadRepairUnderWay: a read that finds an owner without a record which waits in its
// log has it written there no second time, whether that owner is asked or reads itself.
func TestSimReadRepairUnderWay(t *testing.T) {
	sim.Off(t, "Hints")
	sim.Off(t, "Exchange")
	sim.Off(t, "Rounds")
	const keys, size, behind = 20, 2000, 2
	for reader, level := range map[int]kvstore.Consistency{0: kvstore.All, behind: kvstore.Quorum} {
		t.Run(fmt.Sprint("read by node ", reader), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				c.SlowDisk(behind, 300*time.Millisecond)
				sim.Put(c, 0, "first", 1)
				time.Sleep(time.Second) // the node knows that its log is slow
				node := c.Node(reader).DB()
				repaired, logged := node.Metrics().WriteBacks, c.Node(behind).DB().Metrics().Engine.LogBytes
				for i := range keys {
					key := fmt.Sprint("key", i)
					_, err := c.Node(0).Put(ctx, key, check.Value(key, i, size))
					require.NoError(c.T, err)
					it, err := c.Node(reader).Get(ctx, key, level)
					require.NoError(c.T, err)
					require.Equal(c.T, string(check.Value(key, i, size)), string(it.Value))
				}
				time.Sleep(5 * time.Second)
				require.Greater(c.T, node.Metrics().WriteBacks-repaired, uint64(keys/2))
				require.Less(c.T, c.Node(behind).DB().Metrics().Engine.LogBytes-logged, uint64(keys*size*5/4))
				require.Empty(c.T, sim.Differences(c, check.Exchanged))
			})
		})
	}
}
