package client_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestBundlesOfReads(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		keys := []string{keyAt(cl.Ring(), 0)}
		// readTogether has n calls in flight at once, and returns how many each node has coordinated.
		readTogether := func(n int, level kvstore.Consistency) (counts [3]int) {
			for i := range counts {
				counts[i] -= int(c.Node(i).DB().Metrics().Gets)
			}
			var reads sync.WaitGroup
			for range n {
				reads.Go(func() { assert.NoError(t, errOf(cl.GetMany(ctx, keys, level))) })
				synctest.Wait()
			}
			reads.Wait()
			for i := range counts {
				counts[i] += int(c.Node(i).DB().Metrics().Gets)
			}
			return counts
		}
		require.Equal(t, [3]int{7, 0, 0}, readTogether(7, kvstore.Quorum))
		require.Equal(t, [3]int{16, 16, 16}, readTogether(48, kvstore.Quorum))
		require.Equal(t, [3]int{48, 0, 0}, readTogether(48, kvstore.One))
	})
}
