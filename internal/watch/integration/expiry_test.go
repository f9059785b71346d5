//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A read at a node with a fast clock is the first to find a value expired. The watch reports no delete.
func TestSimExpiryByAFasterClock(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(0, 300*time.Millisecond)
		key := sim.KeyOwnedBy(c.Node(0).DB(), "n1", "n2", "n3")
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

// Some key is always being read because it has just expired. That does not make the watch stale, however far the
// clocks may differ.
func TestSimSteadyExpiriesAreNotStale(t *testing.T) {
	o := &kvtest.Options{MinDelay: 20 * time.Millisecond, MaxDelay: 25 * time.Millisecond}
	o.Configure = func(_ int, o *kvstore.Options) { o.MaxClockOffset = 5 * time.Second }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		const keys = 200
		var batch kvstore.Batch
		for i := range keys {
			batch.Put(fmt.Sprint("key", i), []byte("value"), kvstore.TTL(2*time.Second+time.Duration(i)*30*time.Millisecond))
		}
		db := c.Node(0).DB()
		require.NoError(t, db.Apply(t.Context(), &batch))
		expired := 0
		for e, err := range db.Watch(t.Context(), kvstore.Prefix("key")) {
			require.NoError(t, err)
			require.NotEqual(t, kvstore.Stale, e.Kind)
			if e.Kind == kvstore.Expired {
				expired++
			}
			if expired == keys {
				break
			}
		}
	})
}
