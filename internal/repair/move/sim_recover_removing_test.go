package move_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// TestSimRecoverWhileRemoving: the majority goes while a dead member is being removed. That one
// need not be named, and its vote is not waited for.
func TestSimRecoverWhileRemoving(t *testing.T) {
	withData(t, &kvtest.Options{Nodes: 4, Configure: slowMoves}, func(c *kvtest.Cluster) {
		c.Retire(3)
		removed := carryOutAside(c.Node(0).DB(), kvstore.Change{Remove: []string{"n3"}})
		awaitCopying(c, 0)
		c.Retire(2)
		require.Empty(c.T, mustRecover(c, 0, "n2").Gone)
		require.NoError(c.T, <-removed)
	})
}
