package sim

import (
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// AwaitConnections waits until each running node is connected to all members. Settle waits only for gossip, which can
// report a member as alive before a lost connection has been dialled again.
func AwaitConnections(c *kvtest.Cluster) {
	c.T.Helper()
	deadline := c.Now() + time.Minute
	for _, n := range c.Running() {
		for !isConnectedToAll(n) {
			require.Less(c.T, c.Now(), deadline, "node %d does not reach all members", n.Index)
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func isConnectedToAll(n *kvtest.Node) bool {
	v := probe.Cluster(n.DB()).View()
	for i := range v.Nodes {
		if !v.Nodes[i].Up() {
			return false
		}
	}
	return true
}
