//go:build system || invariants

package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestRequestIDsGoWithTheirCounter holds the cart of docs/recipes.md to what docs/using.md says of retries.
func TestRequestIDsGoWithTheirCounter(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		for key, forget := range map[string]func(key string) error{
			"removed": func(key string) error { return db.Map(key).RemoveCounter(ctx, "milk") },
			"deleted": func(key string) error { return db.Delete(ctx, key) },
			"expired": func(string) error {
				time.Sleep(2 * time.Second)
				return nil
			},
		} {
			cart := db.Map(key)
			add := func(n int64) map[string]int64 {
				require.NoError(t, cart.Counter("milk").Add(ctx, n, kvstore.RequestID("one request"), kvstore.TTL(time.Second)))
				counts, err := cart.Counters(ctx)
				require.NoError(t, err)
				return counts
			}
			require.Equal(t, map[string]int64{"milk": 1}, add(1), key)
			require.NoError(t, cart.RemoveCounter(ctx, "tea"))
			require.Equal(t, map[string]int64{"milk": 1}, add(2), "%s: the id is remembered", key)
			require.NoError(t, forget(key))
			require.Equal(t, map[string]int64{"milk": 3}, add(3), "%s: the id is forgotten", key)
		}
	})
}
