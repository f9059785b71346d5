//go:build system || invariants

package nodetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func TestExpiresAtArrivesOnEveryRoute(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		ctx, at := c.T.Context(), time.Now().Add(time.Hour).Truncate(time.Millisecond)
		option, db := kvstore.ExpiresAt(at), c.Node(0).DB()
		for name, kv := range map[string]kvstore.KV{"node": db, "client": c.Client(nil, 0)} {
			var b kvstore.Batch
			b.Put(name+" batch", nil, option)
			require.NoError(c.T, kv.Apply(ctx, &b))
			_, err := kv.Put(ctx, name+" put", nil, kvstore.TTL(time.Second), option)
			require.NoError(c.T, err)
			for i := range 8 { // some of them are forwarded
				_, err = kv.Update(ctx, fmt.Sprint(name, " update ", i), func(kvstore.Item) ([]byte, error) { return []byte("v"), nil }, option)
				require.NoError(c.T, err)
			}
		}
		n := 0
		for it, err := range db.Scan(ctx) {
			require.NoError(c.T, err)
			require.WithinDuration(c.T, at, it.Expires, 100*time.Millisecond, it.Key)
			n++
		}
		require.Equal(c.T, 20, n)
		it, _ := db.Get(ctx, "node put")
		require.True(c.T, at.Equal(it.Expires))

		_, err := db.Put(ctx, "never", nil, kvstore.TTL(time.Second), kvstore.ExpiresAt(time.Time{}))
		require.NoError(c.T, err)
		it, _ = db.Get(ctx, "never")
		require.True(c.T, it.Found() && it.Expires.IsZero())
		_, err = db.Put(ctx, "never", nil, kvstore.ExpiresAt(time.Unix(-1, 0)))
		require.NoError(c.T, err)
		_, err = db.Get(ctx, "never")
		require.ErrorIs(c.T, err, kvstore.ErrNotFound)
	})
}
