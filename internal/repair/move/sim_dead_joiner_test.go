package move_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// TestSimLowerNWithDeadJoiner: fewer replicas that were asked for do not wait for a dead joiner.
func TestSimLowerNWithDeadJoiner(t *testing.T) {
	withData(t, &kvtest.Options{Spares: 1, Configure: slowMoves}, func(c *kvtest.Cluster) {
		c.Restart(3)
		awaitCopying(c, 0)
		c.Retire(3)
		mustChange(c, 0, kvstore.Change{N: 2})
		require.NoError(c.T, c.Node(0).DB().Remove(ctx, "n3"))
	})
}
