package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestAwaitSafeToStop(t *testing.T) {
	sim.Settled(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil, 0)
		await := func(id string) error {
			ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
			defer cancel()
			return cl.Node(id).AwaitSafeToStop(ctx)
		}
		put(t, cl, "key", "v", kvstore.All)
		require.NoError(t, await("n1"))
		require.ErrorIs(t, await("nobody"), kvstore.ErrInvalid)

		c.Crash(3)
		require.NoError(t, await("n3"), "the others say that they can do without it")
		err := await("n1")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "n3 does not answer")

		collect(t, cl.Change(ctx, kvstore.Change{Remove: []string{"n3"}, KeepReplicas: true}))
		require.NoError(t, await("n1"))
		for _, err = range cl.Node("n1").Change(ctx, kvstore.Change{Remove: []string{"n1"}, KeepReplicas: true}) {
		}
		require.ErrorIs(t, err, kvstore.ErrInvalid)
	})
}
