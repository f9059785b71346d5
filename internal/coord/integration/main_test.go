//go:build system || invariants

package integration_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

var ctx = context.Background()

// A store is a node or a client.
type store interface {
	kvstore.KV
	kvstore.Toucher
}

// awaitWhole waits until the members are exactly the running nodes, and each has all of its data.
func awaitWhole(c *kvtest.Cluster) {
	unfinished := func(n *kvtest.Node) bool {
		place := probe.Store(n.DB()).Place()
		return !probe.Cluster(n.DB()).Ready() || !place.Settled() || len(place.Members) != len(c.Running()) || n.DB().Metrics().Incomplete > 0
	}
	for start := c.Now(); slices.ContainsFunc(c.Running(), unfinished); time.Sleep(50*time.Millisecond + 13) {
		require.Less(c.T, c.Now()-start, 5*time.Minute, "the cluster does not become whole")
	}
}

// db returns node i, modulo the number of nodes. Its calls are not recorded in kvtest's history.
func db(c *kvtest.Cluster, i int) *kvstore.DB { return c.Node(i % len(c.Nodes())).DB() }

// together runs n callers and waits for them.
func together(n int, caller func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { caller(i) })
	}
	all.Wait()
}

func increment(it kvstore.Item) ([]byte, error) {
	n, _ := strconv.Atoi(string(it.Value))
	return strconv.AppendInt(nil, int64(n+1), 10), nil
}

func put(t *testing.T, kv kvstore.KV, key, value string, opts ...kvstore.PutOption) kvstore.Version {
	t.Helper()
	v, err := kv.Put(ctx, key, []byte(value), opts...)
	require.NoError(t, err)
	return v
}

func get(t *testing.T, kv kvstore.KV, key, value string, opts ...kvstore.GetOption) kvstore.Item {
	t.Helper()
	it, err := kv.Get(ctx, key, opts...)
	require.NoError(t, err)
	require.Equal(t, value, string(it.Value))
	return it
}

func absent(t *testing.T, kv kvstore.KV, key string, opts ...kvstore.GetOption) kvstore.Item {
	t.Helper()
	it, err := kv.Get(ctx, key, opts...)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
	return it
}

// refused requires err to be a failed condition, and returns the item in the ConflictError.
func refused(t *testing.T, err error) kvstore.Item {
	t.Helper()
	var conflict *kvstore.ConflictError
	require.ErrorAs(t, err, &conflict)
	require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
	require.False(t, kvstore.Retryable(err))
	return conflict.Item
}
