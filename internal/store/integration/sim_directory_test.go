//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDirectoryIsMoved: a node stores no write while its next start would be empty, and says why.
func TestSimDirectoryIsMoved(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, nodes)
				c.Settle()
				ctx := c.T.Context()
				db := c.Node(0).DB()
				disk := c.Node(0).Disk()
				putAtAll := func() error {
					_, err := db.Put(ctx, "later", nil, kvstore.All)
					return err
				}
				sim.PutTestValue(c, 0, "before", 1)

				require.NoError(c.T, disk.Rename("/node", "/moved"))
				time.Sleep(5 * time.Second)
				require.Error(c.T, putAtAll())
				require.ErrorContains(c.T, db.Health(ctx), "the directory was moved")
				time.Sleep(time.Minute)
				status, err := db.Status(ctx)
				require.NoError(c.T, err)
				require.Contains(c.T, fmt.Sprint(status), "the directory was moved")
				for i := range nodes {
					advice := sim.Status(c, i).Advice
					require.Regexp(c.T, `n0 takes no writes\. The cause: [^.]*the directory was moved`, advice)
					require.NotContains(c.T, advice, "make space")
				}
				sim.RequireTestValue(c, 0, "before", 1)

				require.NoError(c.T, disk.Rename("/moved", "/node"))
				time.Sleep(time.Minute)
				require.NoError(c.T, putAtAll())
				require.NoError(c.T, db.Health(ctx))
			})
		})
	}
}
