package move_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestBlockedStopSaysWhy: a member that has shut down does not come back, and the next one to stop
// tells in the log, the error and the status what would have helped.
func TestBlockedStopSaysWhy(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{}, func(c *kvtest.Cluster) {
		c.Settle()
		sim.Put(c, 0, "k", 1)
		require.NoError(t, c.Node(0).DB().Shutdown(c.T.Context()))
		c.Stop(0)
		second := c.Node(1).DB()
		grace, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
		defer cancel()
		require.ErrorContains(t, second.Shutdown(grace), "set Options.Owners")
		require.True(t, slices.ContainsFunc(second.RecentLog(), func(r slog.Record) bool {
			return r.Message == "kvstore: this node waits until the cluster can do without it"
		}))
		c.Stop(1)
		require.Contains(t, sim.Status(c, 2).Advice, "set Options.Owners")
	})
}
