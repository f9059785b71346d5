//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimNoWritesAdviceNamesTheCause(t *testing.T) {
	const stalled, full = "hangs or is very slow", "make space"
	for _, test := range []struct {
		name        string
		cause       func(c *kvtest.Cluster)
		says, omits string
	}{
		{"slow", func(c *kvtest.Cluster) { c.SlowDisk(1, time.Minute) }, stalled, full},
		{"full", func(c *kvtest.Cluster) { c.Node(1).Disk().SetCapacity(c.Node(1).Disk().Used()) }, full, stalled},
		{"read-only", func(c *kvtest.Cluster) { c.FailDisk(1, kvtest.DiskReadOnly) }, "read-only file system", stalled},
	} {
		t.Run(test.name, func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Settle()
				test.cause(c)
				for k := range 50 {
					_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", k), make([]byte, 2000))
					require.NoError(c.T, err)
					time.Sleep(200 * time.Millisecond)
				}
				for _, node := range []int{0, 1} {
					var advice []string
					for _, p := range sim.Status(c, node).Problems {
						if p.Condition == "no-writes" {
							advice = append(advice, p.Advice)
						}
					}
					require.Len(c.T, advice, 1, "at node %d", node)
					require.Contains(c.T, advice[0], "n1 takes no writes")
					require.Contains(c.T, advice[0], test.says)
					require.NotContains(c.T, advice[0], test.omits)
				}
				c.Crash(1)
			})
		})
	}
}

func TestSimLoneNodeBlamesItsMovedDirectory(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		require.NoError(t, c.Node(0).Disk().Rename("/node", "/moved"))
		time.Sleep(time.Minute)
		s := statusOf(c)
		require.Equal(t, "no-quorum", s.Problems[0].Condition)
		require.Contains(t, s.Problems[0].Advice, "the directory was moved")
		require.NotContains(t, s.Advice, "full or failing")
		require.NoError(t, c.Node(0).Disk().Rename("/moved", "/node"))
		time.Sleep(time.Minute)
		require.Empty(t, statusOf(c).Advice)
	})
}
