package kvtest_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestCheckAcceptsRefusedCalls(t *testing.T) {
	sim.RunWhenReady(t, sim.LimitCalls(1), func(t *testing.T, c *kvtest.Cluster) {
		ctx := context.Background()
		limited := c.Client(&client.Options{MaxCalls: 1})
		var callers sync.WaitGroup
		for i, kv := range []kvstore.Store{c.Node(0), c.Node(0), limited, limited, c.Client(nil), c.Client(nil)} {
			callers.Go(func() {
				for round := range 20 {
					value := func(key string) []byte { return check.NewTestValue(key, 100*i+round, 0) }
					var b kvstore.Batch
					b.Put("batched", value("batched"))
					calls := []func(){
						func() { _, _ = kv.Put(ctx, "put", value("put"), kvstore.Strong) },
						func() { _, _ = kv.Get(ctx, "put", kvstore.Strong) },
						func() { _ = kv.Delete(ctx, "put", kvstore.Strong) },
						func() { _ = kv.Apply(ctx, &b) },
						func() { _, _ = kv.GetMany(ctx, []string{"batched", "updated"}) },
						func() { _ = kv.Counter("counter").Add(ctx, 1) },
						func() {
							_, _ = kv.Update(ctx, "updated", func(kvstore.Item) ([]byte, error) { return value("updated"), nil })
						},
					}
					for _, call := range calls {
						call()
						time.Sleep(time.Duration(1+i) * time.Millisecond)
					}
				}
			})
		}
		callers.Wait()
		refused := 0
		for _, op := range c.History() {
			if strings.Contains(fmt.Sprint(op.Err), "MaxCalls") {
				refused++
				require.Equal(t, check.NotApplied, op.Outcome, op)
			}
		}
		require.Greater(t, refused, 50)
		require.Greater(t, len(c.History())-refused, 50)
		c.Check()
	})
}
