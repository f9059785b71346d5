//go:build system || invariants

package liveness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimStormWithDiskFaults checks the history of calls while disk faults mix with all other faults. It would show a
// forwarded write that took effect twice, or although its caller was told that it was not applied.
func TestSimStormWithDiskFaults(t *testing.T) {
	kvtest.Seeds(t, 1, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, &kvtest.Options{FailDisks: true}, func(c *kvtest.Cluster) {
			c.Settle()
			stores := []kvstore.KV{c.Node(0), c.Node(1), c.Node(2), c.Client(nil)}
			ctx, cancel := context.WithCancel(c.T.Context())
			var callers sync.WaitGroup
			for i, kv := range stores {
				callers.Go(func() { callAtRandom(ctx, rand.New(rand.NewPCG(seed, uint64(i))), kv) })
			}
			c.Storm(30 * time.Second)
			cancel()
			callers.Wait()
			c.Settle()
			c.Check()
			t.Log(c.Faults())
		})
	})
}

// callAtRandom makes calls on a few keys until ctx ends. The cluster records their results.
func callAtRandom(ctx context.Context, r *rand.Rand, kv kvstore.KV) {
	newKey := func() string { return fmt.Sprint("k", r.IntN(8)) }
	newValue := func() []byte { return fmt.Append(nil, r.Uint64()) }
	for ctx.Err() == nil {
		switch r.IntN(6) {
		case 0, 1:
			_, _ = kv.Put(ctx, newKey(), newValue())
		case 2:
			_ = kv.Delete(ctx, newKey())
		case 3:
			var b kvstore.Batch
			b.Put(newKey(), newValue())
			b.Put(newKey()+"/other", newValue())
			_ = kv.Apply(ctx, &b)
		default:
			_, _ = kv.Get(ctx, newKey())
		}
		time.Sleep(time.Duration(r.Int64N(int64(200 * time.Millisecond))))
	}
}
