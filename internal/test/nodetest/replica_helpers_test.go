//go:build system || invariants

package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Tests take it as proof when the helpers of package sim find nothing, so they must find a replica that is behind.
func TestMissedWriteIsSeenUntilItArrives(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		sim.PutTestValue(c, 0, "key", 1)
		sim.AwaitConvergence(c, time.Minute)
		c.Partition([]int{0, 1}, []int{2})
		sim.PutTestValue(c, 0, "key", 2)
		require.NotEmpty(t, sim.ConvergenceViolations(c, clustercheck.Exchanged))
		require.Equal(t, 1, sim.CountStaleKeys(c, 2, map[string]int{"key": 2}))
		c.Heal()
		sim.AwaitConvergence(c, time.Minute)
		sim.RequireSameRecords(c, 0, 2)
	})
}
