//go:build system || invariants

package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/kvtest"
)

func TestSimServices(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster) {
		c.Settle()
		for _, n := range c.Nodes() {
			bridge.MemberOf(n.DB()).Announce("http", n.ID()+":80")
			bridge.MemberOf(n.DB()).Announce("redis", n.ID()+":6379")
		}
		bridge.MemberOf(c.Node(2).DB()).Announce("http", "")
		c.Stop(3)
		c.Freeze(4, 5*time.Second)
		start := c.Now()
		addrs, err := bridge.MemberOf(c.Node(0).DB()).Services(c.T.Context(), "http")
		require.NoError(c.T, err)
		require.Equal(c.T, map[string]string{"n0": "n0:80", "n1": "n1:80"}, addrs)
		require.Less(c.T, c.Now()-start, time.Second)
	})
}
