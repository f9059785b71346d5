package lock_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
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

// withEachLimit runs a scenario for each place where MaxCalls refuses calls. The node other never refuses any.
func withEachLimit(t *testing.T, scenario func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB)) {
	for i, place := range []string{"embedded", "client", "client's node"} {
		t.Run(place, func(t *testing.T) {
			sim.RunWhenReady(t, sim.LimitCalls(8), func(t *testing.T, c *kvtest.Cluster) {
				scenario(t, sim.LimitedKVs(c, 8)[i], c.Node(0).DB())
			})
		})
	}
}

func TestFullLimitSparesRenewalAndRelease(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		l := try(t, kv.KV)
		defer kv.Fill()()
		time.Sleep(3 * ttl)
		require.NoError(t, l.Release(ctx))
		_, err := lock.Try(ctx, kv.KV, name, ttl)
		require.ErrorIs(t, err, kvstore.ErrOverloaded)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		require.NoError(t, try(t, other).Release(ctx))
	})
}

func TestAcquireOutlastsFullLimit(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, _ *kvstore.DB) {
		time.AfterFunc(10*time.Second, kv.Fill())
		began := time.Now()
		once(t, kv.KV)
		require.InDelta(t, 10500*time.Millisecond, time.Since(began), float64(500*time.Millisecond))
	})
}

func TestWaiterLeavesQueueDespiteFullLimit(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		holder := try(t, other)
		failed := make(chan error, 1)
		go func() {
			_, err := lock.Acquire(within(t, 10*time.Second), kv.KV, name, ttl)
			failed <- err
		}()
		awaitQueued(t, other, 1)
		defer kv.Fill()()
		require.ErrorIs(t, <-failed, context.DeadlineExceeded)
		require.NoError(t, holder.Release(ctx))
		require.NoError(t, try(t, other).Release(ctx))
	})
}

func TestAcquireUndoesItsWriteDespiteFullLimit(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		losesReply := &line{KV: kv.KV, put: func(send func() error) error {
			if err := send(); err != nil {
				return err
			}
			t.Cleanup(kv.Fill())
			return kvstore.ErrPartial
		}}
		_, err := lock.Acquire(within(t, time.Second), losesReply, name, ttl)
		require.ErrorContains(t, err, "MaxCalls")
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		free(t, other)
	})
}

// A readsRefused KV has a full limit during the reads that refuses selects, by their first key. It cannot watch.
type readsRefused struct {
	sim.LimitedKV
	refuses func(key string) bool
}

func (r *readsRefused) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	if r.refuses(key) {
		defer r.Fill()()
	}
	return r.KV.Get(ctx, key, opts...)
}

func (r *readsRefused) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	if r.refuses(keys[0]) {
		defer r.Fill()()
	}
	return r.KV.GetMany(ctx, keys, opts...)
}

func putForAMinute(t *testing.T, db *kvstore.DB, key, value string) {
	_, err := db.Put(ctx, key, []byte(value), kvstore.Strong, kvstore.TTL(time.Minute))
	require.NoError(t, err)
}

func TestRefusedReadLetsNoNewcomerOvertake(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		putForAMinute(t, other, queueName, "queue for others")
		putForAMinute(t, other, queueName+".next", "next waiter 1")
		putForAMinute(t, other, queueName+".0", "queue for others\n1 other")
		for _, refused := range []string{queueName, queueName + ".next", queueName + ".0"} {
			newcomer := &readsRefused{kv, func(key string) bool { return key == refused }}
			_, err := lock.Try(ctx, newcomer, name, ttl)
			require.ErrorIs(t, err, kvstore.ErrOverloaded, refused)
			_, err = lock.Acquire(within(t, 5*time.Second), newcomer, name, ttl)
			require.ErrorIs(t, err, context.DeadlineExceeded, refused)
		}
	})
}

// A queue that is marked as rebuilt makes the later segments evict their waiters.
func TestRefusedPollDoesNotMarkQueueAsRebuilt(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		putForAMinute(t, other, queueName, "queue for others\n1 other")
		var refusing atomic.Bool
		time.AfterFunc(time.Second, func() { refusing.Store(true) })
		waiter := &readsRefused{kv, func(string) bool { return refusing.Load() }}
		_, err := lock.Acquire(within(t, 5*time.Second), waiter, name, ttl)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		queue, err := other.Get(ctx, queueName, kvstore.Strong)
		require.NoError(t, err)
		require.NotContains(t, string(queue.Value), " rebuilt")
	})
}

func TestRefusedReadsInOverflow(t *testing.T) {
	fullQueue := "queue for others" + strings.Repeat("\n1 other", 128)
	// startWaiter puts a waiter at the head of the first segment, and then refuses its reads.
	startWaiter := func(t *testing.T, kv sim.LimitedKV) (refusing *atomic.Bool, await func()) {
		refusing = new(atomic.Bool)
		var waiter sync.WaitGroup
		waiter.Go(func() {
			l, err := lock.Acquire(within(t, time.Minute), &readsRefused{kv, func(string) bool { return refusing.Load() }}, name, ttl)
			if assert.NoError(t, err) {
				assert.False(t, refusing.Load(), "the waiter took the lock without knowing who is ahead")
				assert.NoError(t, l.Release(ctx))
			}
		})
		time.Sleep(time.Second)
		refusing.Store(true)
		return refusing, waiter.Wait
	}
	t.Run("neither overtake nor block", func(t *testing.T) {
		withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
			putForAMinute(t, other, queueName, fullQueue)
			refusing, await := startWaiter(t, kv)
			defer await()
			defer refusing.Store(false)
			time.AfterFunc(2*time.Second, func() { assert.NoError(t, other.Delete(ctx, queueName, kvstore.Strong)) })
			l, err := lock.Acquire(within(t, 10*time.Second), other, name, ttl)
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.NoError(t, l.Release(ctx))
			time.Sleep(10 * time.Second)
		})
	})
	t.Run("evict nobody", func(t *testing.T) {
		withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
			holder := try(t, other)
			_, err := other.Put(ctx, queueName, []byte(fullQueue), kvstore.Strong, kvstore.TTL(3*time.Second))
			require.NoError(t, err)
			refusing, await := startWaiter(t, kv)
			time.Sleep(time.Second)
			require.NoError(t, other.Delete(ctx, queueName, kvstore.Strong))
			time.Sleep(time.Second)
			refusing.Store(false)
			time.Sleep(3 * time.Second)
			segment, err := other.Get(ctx, queueName+".0", kvstore.Strong)
			assert.NoError(t, err)
			assert.NotContains(t, string(segment.Value), " rebuilt")
			assert.NoError(t, holder.Release(ctx))
			await()
		})
	})
}

func TestLastWaiterOfFrontQueueKeepsMarkerIfItsReadIsRefused(t *testing.T) {
	withEachLimit(t, func(t *testing.T, kv sim.LimitedKV, other *kvstore.DB) {
		holder := try(t, other)
		defer holder.Release(ctx)
		putForAMinute(t, other, queueName, "queue for others"+strings.Repeat("\n1 other", 100))
		var others sync.WaitGroup
		others.Go(func() {
			awaitQueued(t, other, 101)
			putForAMinute(t, other, queueName+".next", "next waiter 1")
			putForAMinute(t, other, queueName+".0", "queue for others\n1 other")
			assert.NoError(t, other.Delete(ctx, queueName, kvstore.Strong))
		})
		waiter := &readsRefused{kv, func(key string) bool { return key == queueName+".0" }}
		_, err := lock.Acquire(within(t, 3*time.Second), waiter, name, ttl)
		others.Wait()
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = other.Get(ctx, queueName, kvstore.Strong)
		require.NoError(t, err)
	})
}

// The waiters refuse each other's calls, and are too many for the front queue.
func TestCrowdIsServedWithLimitOfOneCall(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, sim.LimitCalls(1), func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0).DB())
		kvs := sim.LimitedKVs(c, 1)
		var waiters sync.WaitGroup
		for i := range 150 {
			waiters.Go(func() {
				l, err := lock.Acquire(within(t, time.Minute), kvs[i%len(kvs)].KV, name, ttl)
				if assert.NoError(t, err) {
					assert.NoError(t, l.Release(ctx))
				}
			})
		}
		time.Sleep(10 * time.Second)
		_, err := c.Node(0).DB().Get(ctx, queueName+".0")
		assert.NoError(t, err)
		assert.NoError(t, holder.Release(ctx))
		waiters.Wait()
		require.NotZero(t, c.Node(1).DB().Metrics().RefusedCalls)
		require.NoError(t, try(t, c.Node(0).DB()).Release(ctx))
	})
}
