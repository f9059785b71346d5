package kvtest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// A cluster of one or two nodes has no minority that a partition could isolate.
func TestStormOnSmallClusters(t *testing.T) {
	for _, nodes := range []int{1, 2} {
		kvtest.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
			c.Ready()
			c.Storm(20 * time.Second)
			require.NotEmpty(c.T, c.Faults())
			require.Zero(c.T, c.Faults()["partition"])
			c.Settle()
		})
	}
}
