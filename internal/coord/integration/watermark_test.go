//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// A node with a wrong clock has another member read for it, but judges the expiry itself.
func TestSimWatermarkReachesAHandedOverRead(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5, Configure: replicas(3)}, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		c.Skew(0, -time.Hour)
		c.Skew(1, 400*time.Millisecond)
		sim.WaitUntil(c, time.Minute, "the wrong clock to be noticed", probe.Cluster(db(c, 0)).IsClockWrong)
		key := sim.KeyOwnedBy(db(c, 0), "n1", "n2", "n3")
		put(t, db(c, 2), key, "value", kvstore.TTL(time.Second))
		time.Sleep(610 * time.Millisecond)
		absent(t, db(c, 1), key)
		absent(t, db(c, 0), key)
	})
}

// A watch takes an uncontested listing as its first state, so a restarted owner must doubt a listing as it doubts a
// read.
func TestSimListingIsContestedWithoutTheWatermark(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxClockOffset = 20 * time.Second }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", kvstore.TTL(15*time.Second), kvstore.All)
		c.Stop(1)
		c.Restart(1)
		c.Ready()
		for i, uncontested := range []bool{true, false} {
			request := replica.ScanRequest{Epoch: probe.Store(db(c, i)).Place().Number, Hi: ring.Token("key")}
			page, err := probe.Owner(db(c, i)).ScanPageForWatch(&request, time.Now().Add(time.Second))
			require.NoError(t, err)
			require.Equal(t, uncontested, page.Uncontested, "node %d", i)
		}
	})
}
