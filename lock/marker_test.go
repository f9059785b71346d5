package lock_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// A readRecorder is a KV that records its reads.
type readRecorder struct {
	kvstore.KV
	reads []string
}

func (r *readRecorder) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	r.reads = append(r.reads, "Get "+key)
	return r.KV.Get(ctx, key, opts...)
}

func (r *readRecorder) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	r.reads = append(r.reads, "GetMany")
	return r.KV.GetMany(ctx, keys, opts...)
}

func TestUncontendedLockReadsOneKey(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		kv := &readRecorder{KV: c.Node(0)}
		once(t, kv)
		require.NoError(t, try(t, kv).Release(ctx))
		require.Equal(t, []string{"Get " + queueName, "Get " + queueName}, kv.reads)
	})
}

func TestTryDoesNotOvertakeTheOverflow(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		const count = 210
		db := c.Node(0).DB()
		holder := try(t, db)
		var waiters crowd
		for i := range count {
			waiters.Go(func() {
				l, err := lock.Acquire(within(t, 2*time.Minute), db, name, ttl)
				if !assert.NoError(t, err) {
					return
				}
				if i == 200 {
					time.Sleep(ttl) // This one turn outlasts the marker's TTL.
				} else if i >= 128 {
					time.Sleep(100 * time.Millisecond) // So do the turns of one segment together.
				}
				assert.NoError(t, l.Release(ctx))
				_, err = lock.Try(ctx, &line{KV: db, put: func(func() error) error { return kvstore.ErrUnavailable }}, name, ttl)
				if i < count-2 { // The last waiter may have left the queue already.
					assert.ErrorIs(t, err, lock.ErrHeld, "Try has seen no waiters after turn %d", i)
				}
			})
			time.Sleep(arrivalGap)
		}
		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
		requireNoKeys(t, db)
	})
}

func TestLockRecoversAfterItsBacklogEnds(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, end := range []string{"gives up", "dies"} {
		t.Run(end, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				db := c.Node(0).DB()
				holder := try(t, db)
				remote := c.Client(nil)
				waiting, giveUp := context.WithCancel(ctx)
				defer giveUp()
				var waiters crowd
				for i := range *burstSize {
					waiters.add(t, waiting, remote, i)
				}
				time.Sleep(10 * time.Second)
				if end == "dies" {
					require.NoError(t, remote.Close())
				}
				giveUp()
				waiters.Wait()

				began := time.Now()
				for i := range 10 {
					waiters.add(t, within(t, time.Minute), db, i)
					time.Sleep(3 * arrivalGap)
				}
				require.NoError(t, holder.Release(ctx))
				waiters.Wait()
				require.Len(t, waiters.served, 10)
				require.Less(t, time.Since(began), 6*time.Second)
				requireNoKeys(t, db)
			})
		})
	}
}
