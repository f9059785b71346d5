//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimOwnerReturnsDuringACall: a call begins while one owner restarts and another hangs. It is served by the
// first as soon as that is back, and does not wait for the second until its deadline.
func TestSimOwnerReturnsDuringACall(t *testing.T) {
	putWith := func(o kvstore.PutOption) func(*kvstore.DB) error {
		return func(node *kvstore.DB) error {
			_, err := node.Put(ctx, "key", []byte("new"), o)
			return err
		}
	}
	for name, call := range map[string]func(*kvstore.DB) error{
		"a get": func(node *kvstore.DB) error {
			_, err := node.Get(ctx, "key")
			return err
		},
		"a plain put":  putWith(kvstore.Quorum),
		"a causal put": putWith(kvstore.Replaces(kvstore.Version{})),
		"a strong put": putWith(kvstore.Strong),
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				put(t, db(c, 0), "key", "old", kvstore.All)
				c.Stop(1)
				c.Freeze(2, 20*time.Second)
				time.AfterFunc(200*time.Millisecond, func() { c.Restart(1) })
				began := c.Now()
				require.NoError(t, call(db(c, 0)))
				require.Less(t, c.Now()-began, 2*time.Second)
			})
		})
	}
}
