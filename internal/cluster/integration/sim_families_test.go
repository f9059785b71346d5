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

// The seeds are six nodes, three in each address family, which do not reach each other.
func TestSimHalfOfTheSeedsFormsNoCluster(t *testing.T) {
	addrs := []string{"10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1", "[fd00::1]:1", "[fd00::2]:1", "[fd00::3]:1"}
	var seeds []string
	for _, addr := range addrs {
		seeds = append(seeds, "dns://"+addr)
	}
	for _, owners := range []int{0, 3} {
		sim.Run(t, 1, &kvtest.Options{Nodes: len(seeds), Stopped: true, Configure: func(i int, o *kvstore.Options) {
			o.Listen, o.Seeds, o.Bootstrap, o.Expect, o.Owners = addrs[i], seeds, false, 3, owners
			o.ClusterKey = []byte("sixteen bytes or more")
		}}, func(c *kvtest.Cluster) {
			c.Partition([]int{0, 1, 2}, []int{3, 4, 5})
			for i := range seeds {
				c.Restart(i)
			}
			time.Sleep(2 * time.Minute)
			for i, n := range c.Nodes() {
				require.Nil(c.T, n.DB().Ring(), seeds[i])
				require.Contains(c.T, sim.Status(c, i).Advice, "as many IPv4 as IPv6 addresses")
			}
		})
	}
}
