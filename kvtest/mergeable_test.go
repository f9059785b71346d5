package kvtest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// Counters, sets and maps through the nodes of a cluster in a storm add up in the end.
func TestMergeable(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	ctx := context.Background()
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		var clients sync.WaitGroup
		for i, n := range c.Nodes() {
			clients.Go(func() {
				for k := range 60 {
					_ = n.Counter("likes").Add(ctx, 1)
					_ = n.Counter("orders").Add(ctx, 1, kvstore.RequestID(fmt.Sprint(k)))
					_ = n.Set("tags").Add(ctx, fmt.Sprint(k%5))
					_ = n.Set("tags").Remove(ctx, fmt.Sprint((k+i)%5))
					_ = n.Map("user").Register("name").Put(ctx, fmt.Appendf(nil, "%d of %d", k, i))
					time.Sleep(500 * time.Millisecond)
				}
			})
		}
		c.Storm(20 * time.Second)
		clients.Wait()
		c.Check()
	})
}

// What Check finds wrong it reports: here a count that somebody put over the node's.
func TestMergeableViolation(t *testing.T) {
	ctx := context.Background()
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		require.NoError(c.T, c.Node(0).Counter("likes").Add(ctx, 2))
		require.Empty(c.T, c.Violations())
		require.NoError(c.T, c.Node(0).DB().Mutate(ctx, "likes", crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, kvstore.Default))
		require.Len(c.T, c.Violations(), 1)
	})
}
