package kvtest_test

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// TestClientConnectsDespiteLoss: Client fails the test unless the only seed answers, and a tenth of all messages is lost.
func TestClientConnectsDespiteLoss(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1, Loss: 0.1}, func(c *kvtest.Cluster) {
		for range 30 {
			c.Client(nil)
		}
	})
}
