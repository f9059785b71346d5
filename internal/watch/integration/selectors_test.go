//go:build system || invariants

package integration_test

import (
	"iter"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func errorOfFirstResult[T any](results iter.Seq2[T, error]) error {
	for _, err := range results {
		return err
	}
	return nil
}

func TestTwoDifferentSelectorsAreRefused(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		c.Ready()
		ctx := c.T.Context()
		for _, s := range []kvstore.Store{c.Node(0).DB(), c.Client(nil, 0)} {
			for second, want := range map[string]error{"a": nil, "b": kvstore.ErrInvalid, "": kvstore.ErrInvalid} {
				require.ErrorIs(c.T, errorOfFirstResult(s.Scan(ctx, kvstore.Group("a"), kvstore.Group(second))), want)
				require.ErrorIs(c.T, errorOfFirstResult(s.Watch(ctx, kvstore.Group("a"), kvstore.Group(second))), want)
				require.ErrorIs(c.T, errorOfFirstResult(s.Watch(ctx, kvstore.Key("a"), kvstore.Key(second))), want)
				require.ErrorIs(c.T, errorOfFirstResult(s.Scan(ctx, kvstore.Prefix("a"), kvstore.Prefix(second))), want)
				require.ErrorIs(c.T, errorOfFirstResult(s.Watch(ctx, kvstore.Prefix("a"), kvstore.Prefix(second))), want)
				require.ErrorIs(c.T, errorOfFirstResult(s.Scan(ctx, kvstore.Prefix("a"), kvstore.Group("g"), kvstore.Prefix(second))), want)
			}
		}
	})
	// A wrapper may begin its options with an empty prefix, which excludes no key.
	call, err := kvstore.CallOf([]kvstore.ScanOption{kvstore.Prefix(""), kvstore.Prefix("b")})
	require.NoError(t, err)
	require.Equal(t, "b", call.Prefix)
}
