package client_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Nodes up to version 0.8.0 return their disk's error instead of forwarding a write.
func TestWritesAvoidAnOlderNodeThatCannotWrite(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		refusals := 0
		failAtFirstNode := func(node string) error {
			if node != c.Node(0).ID() {
				return nil
			}
			refusals++
			return kvstore.ErrReadOnly
		}
		for i := range 100 {
			require.NoError(t, client.PutWith(ctx, cl, key(i), failAtFirstNode))
		}
		require.Positive(t, refusals)
		require.Zero(t, cl.Metrics().Retries, "the retry budget was used")
		require.Len(t, cl.Metrics().Avoided, 1)
	})
}

func TestAttemptsWhenNoNodeCanWrite(t *testing.T) {
	ofOwners := kvstore.NewQuorumError(kvstore.QuorumError{Op: "put"}, kvstore.ErrNoSpace, nil, kvstore.NotApplied)
	unknown := kvstore.NewQuorumError(kvstore.QuorumError{Op: "put"}, kvstore.ErrPartial, kvstore.ErrReadOnly, kvstore.Unknown)
	for _, test := range []struct {
		nodes    int
		err      error
		attempts int
	}{
		{3, kvstore.ErrNoSpace, 3},
		{1, kvstore.ErrNoSpace, 1},
		{3, ofOwners, 1},
		{3, unknown, 1},
	} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: test.nodes}, func(t *testing.T, c *kvtest.Cluster) {
				attempts := 0
				err := client.PutWith(ctx, c.Client(nil), "k", func(string) error {
					attempts++
					return test.err
				})
				require.Equal(t, test.err, err)
				require.Equal(t, test.attempts, attempts)
			})
		})
	}
}
