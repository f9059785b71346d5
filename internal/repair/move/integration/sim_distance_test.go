//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDistantJoinUsesASmallWindowFully checks that pages do not shrink below the memory that each reserves.
func TestSimDistantJoinUsesASmallWindowFully(t *testing.T) {
	o := &kvtest.Options{
		Nodes:    1,
		Spares:   1,
		Distance: func(_, _ int) time.Duration { return 40 * time.Millisecond },
		Configure: func(_ int, o *kvstore.Options) {
			o.MemoryBytes = 16 * mib
			o.Partitions = 4
		},
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.FillWithIncompressibleValues(c.T, c.Node(0).DB(), "k", 3000, 10_000)
		time.Sleep(sim.TwoRounds)
		c.Restart(1)
		awaitCopying(c, 0)
		began := c.Now()
		mustChange(c, 0, kvstore.Change{})
		require.Less(c.T, c.Now()-began, 8*time.Second)
	})
}
