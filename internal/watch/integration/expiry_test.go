package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A read at a node with a fast clock is the first to find a value expired. The watch reports no delete.
func TestSimExpiryByAFasterClock(t *testing.T) {
	sim.Settled(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(0, 300*time.Millisecond)
		key := sim.KeyOf(c.Node(0).DB(), "n1", "n2", "n3")
		f := follow(c, c.Node(1).DB(), kvstore.Key(key))
		for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.Strong} {
			put(c, c.Node(1).DB(), key, "value", kvstore.TTL(time.Second))
			time.Sleep(750 * time.Millisecond)
			_, err := c.Node(0).DB().Get(t.Context(), key, level)
			require.ErrorIs(t, err, kvstore.ErrNotFound)
			time.Sleep(time.Second)
			require.Equal(t, kvstore.Expired, f.last().Kind, level)
		}
	})
}
