//go:build system || invariants

package integration_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimNoOpKeepsACausalVersion: so an ETag is the same for as long as its value is, and the version
// still replaces what it stands for.
func TestSimNoOpKeepsACausalVersion(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		kv := db(c, 0)
		reproposed := func(key string) kvstore.Item {
			before, err := kv.Get(ctx, key, kvstore.All)
			require.NoError(t, err)
			ballot := promise(t, c, key, 0, 1, 2)
			_, err = kv.Put(ctx, key, nil, kvstore.IfAbsent)
			require.Equal(t, before.Version.String(), refused(t, err).Version.String())
			after := get(t, kv, key, string(before.Value), kvstore.All)
			require.Equal(t, before.Version.String(), after.Version.String())
			own, err := probe.Store(kv).Read([]byte(key))
			require.NoError(t, err)
			require.Greater(t, own.Dot.Stamp, ballot, "it was not re-proposed")
			return after
		}
		var v kvstore.Version
		for _, value := range []string{"first", "second", "third"} {
			put(t, kv, "key", value, kvstore.Replaces(v))
			reproposed("key")
			it := reproposed("key")
			require.Empty(t, it.Siblings())
			v = it.Version

			require.NoError(t, kv.Counter("count").Add(ctx, 1))
			reproposed("count")
		}
		require.NoError(t, kv.Delete(ctx, "key", kvstore.Replaces(v)))
		absent(t, kv, "key", kvstore.All)
	})
}
