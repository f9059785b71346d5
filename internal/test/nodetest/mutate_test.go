package nodetest

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimMutateAndGet: each change of a busy counter sees a count of its own, Updates get through
// between them, and the TTL that those give stays.
func TestSimMutateAndGet(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		const each = 40
		counter := c.Node(0).DB().Counter("n")
		require.NoError(c.T, counter.Add(ctx, 0))
		var seen sync.Map
		var all sync.WaitGroup
		for _, node := range c.Nodes() {
			all.Go(func() {
				for i := range each {
					it, err := node.DB().MutateAndGet(ctx, "n", crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, kvstore.Default)
					assert.NoError(c.T, err)
					state, _ := crdt.Decode(it.Value)
					n, _ := state.Count()
					_, again := seen.Swap(n, true)
					assert.False(c.T, again, "count %d", n)
					if i == node.Index {
						_, err = node.DB().Update(ctx, "n", func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Minute))
						assert.NoError(c.T, err)
					}
				}
			})
		}
		all.Wait()
		require.EqualValues(c.T, each*len(c.Nodes()), sim.Count(c.T, counter))
		time.Sleep(time.Minute + time.Second)
		require.Zero(c.T, sim.Count(c.T, counter))
	})
}
