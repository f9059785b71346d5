package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/kvtest"
)

// Tests take it as proof when these helpers find nothing, so they must find a replica that is behind.
func TestMissedWriteIsSeenUntilItArrives(t *testing.T) {
	Settled(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		Put(c, 0, "key", 1)
		Converge(c, time.Minute)
		c.Partition([]int{0, 1}, []int{2})
		Put(c, 0, "key", 2)
		require.NotEmpty(t, Differences(c, check.Exchanged))
		require.Equal(t, 1, Stale(c, 2, map[string]int{"key": 2}))
		c.Heal()
		Converge(c, time.Minute)
		RequireSame(c, 0, 2)
	})
}
