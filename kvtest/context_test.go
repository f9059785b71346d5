package kvtest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestCallsAcceptTheContextOfTheTest(t *testing.T) {
	ofParent := t.Context()
	Seeds(t, 1, func(t *testing.T, seed uint64) {
		withTimeout, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		Run(t, seed, nil, func(c *Cluster) {
			c.Ready()
			client := c.Client(nil)
			for _, ctx := range []context.Context{ofParent, t.Context(), WithSession(t.Context()), withTimeout} {
				for _, db := range []kvstore.Store{c.Node(0), client} {
					_, err := db.Put(ctx, "k", nil)
					require.NoError(c.T, err)
					require.NoError(c.T, db.Counter("n").Add(ctx, 1))
					for _, err := range db.Scan(ctx) {
						require.NoError(c.T, err)
					}
					for e, err := range db.Watch(ctx, kvstore.Key("k")) {
						require.NoError(c.T, err)
						if e.Kind == kvstore.CaughtUp {
							break
						}
					}
				}
			}
			inner, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
			defer cancel()
			_, err := c.Node(0).Get(inner, "k")
			require.Error(c.T, err, "a deadline from inside the scenario still applies")
		})
	})
}
