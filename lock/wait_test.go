package lock_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// TestWaiterWatches: it writes nothing while the lock is held, and has it soon after its release.
func TestWaiterWatches(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(1), c.Client(nil)} {
			holder, writes := try(t, c.Node(0)), 0
			waiter := struct {
				*line
				kvstore.Watcher
			}{&line{KV: kv, put: func(send func() error) error {
				writes++
				return send()
			}}, kv.(kvstore.Watcher)}
			released := make(chan error, 1)
			time.AfterFunc(time.Minute, func() { released <- holder.Release(ctx) })
			began := time.Now()
			l, err := lock.Acquire(ctx, waiter, name, ttl)
			require.NoError(t, err)
			require.InDelta(t, time.Minute, time.Since(began), float64(50*time.Millisecond))
			require.Equal(t, 2, writes)
			require.NoError(t, <-released)
			require.NoError(t, l.Release(ctx))
		}
	})
}

func TestHandOverNeedsOnlyMajorityWhenReadsNeedAll(t *testing.T) {
	options := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Read = kvstore.All }}
	sim.RunWhenReady(t, options, func(t *testing.T, c *kvtest.Cluster) {
		waiters := []kvstore.KV{c.Node(1), c.Client(nil), c.Client(&client.Options{Read: kvstore.All})}
		c.Stop(2)
		for i, waiter := range waiters {
			holder := try(t, c.Node(0))
			released := make(chan error, 1)
			time.AfterFunc(300*time.Millisecond, func() { released <- holder.Release(ctx) })
			l, err := lock.Acquire(within(t, time.Second), waiter, name, ttl)
			require.NoError(t, <-released)
			require.NoError(t, err, "waiter %d", i)
			require.NoError(t, l.Release(ctx))
		}
	})
}
