//go:build system || invariants

package integration_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimPanicInMergeFuncFailsTheCall(t *testing.T) {
	merge := kvstore.MergeFunc(func(_, _ []byte) []byte { panic("short value") })
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts = merge }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		fails := func(err error) {
			t.Helper()
			require.ErrorIs(t, err, kvstore.ErrWrongType)
			require.ErrorContains(t, err, `key "k" with "short value"`)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		}
		for _, kv := range []kvstore.Store{c.Node(0).DB(), c.Client(nil)} {
			for _, key := range []string{"k", "k", "other"} {
				_, err := kv.Put(ctx, key, []byte("v"), kvstore.All)
				require.NoError(t, err)
			}
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.Strong} {
				_, err := kv.Get(ctx, "k", level)
				fails(err)
				_, err = kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return nil, nil }, level)
				fails(err)
			}
			items, err := kv.GetMany(ctx, []string{"k", "other"})
			fails(err)
			require.True(t, items[1].Found())
			fails(scanError(kv, kvstore.Prefix("k")))
			require.NoError(t, scanError(kv, kvstore.Prefix("k"), kvstore.KeysOnly))
			for _, err := range kv.Watch(ctx, kvstore.Key("k")) {
				fails(err)
			}

			_, err = kv.Put(ctx, "k", nil, kvstore.IfAbsent)
			var conflict *kvstore.ConflictError
			require.ErrorAs(t, err, &conflict)
			require.True(t, conflict.Item.Conflicted())

			require.NoError(t, kv.Delete(ctx, "k", kvstore.All))
			require.NoError(t, kv.Delete(ctx, "other", kvstore.All))
			_, err = kv.Get(ctx, "k")
			require.ErrorIs(t, err, kvstore.ErrNotFound)
		}
	})
}
