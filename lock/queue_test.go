package lock_test

import (
	"context"
	"errors"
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

const (
	queueName = name + ".lock-queue"
	lease     = ttl / 2
)

// awaitQueued waits until the queue has n entries.
func awaitQueued(t *testing.T, db *kvstore.DB, n int) {
	t.Helper()
	for e, err := range db.Watch(within(t, time.Minute), kvstore.Key(queueName)) {
		require.NoError(t, err)
		if e.Kind == kvstore.Stored && strings.Count(string(e.Value), "\n") == n {
			return
		}
	}
}

// An overtaken KV loses every Update, as a distant client may on a busy key.
type overtaken struct{ *kvstore.DB }

func (overtaken) Update(context.Context, string, func(kvstore.Item) ([]byte, error), ...kvstore.PutOption) (kvstore.Item, error) {
	return kvstore.Item{}, &kvstore.ConflictError{}
}

// An unsure KV makes its Updates, and says of every other one that it cannot tell.
type unsure struct {
	*kvstore.DB
	calls int
}

func (u *unsure) Update(ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption) (kvstore.Item, error) {
	it, err := u.DB.Update(ctx, key, fn, opts...)
	u.calls++
	if err == nil && u.calls%2 == 1 {
		return kvstore.Item{}, kvstore.ErrPartial
	}
	return it, err
}

func TestHolderThatAsksAgainStarvesNobody(t *testing.T) {
	for _, take := range []func(context.Context, kvstore.KV, string, time.Duration) (*lock.Lock, error){lock.Acquire, lock.Try} {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			var turns atomic.Int32
			var worker sync.WaitGroup
			working, stop := context.WithCancel(ctx)
			defer worker.Wait()
			defer stop()
			worker.Go(func() {
				for working.Err() == nil {
					if l, err := take(working, c.Node(0).DB(), name, ttl); err == nil {
						turns.Add(1)
						time.Sleep(200 * time.Millisecond)
						assert.NoError(t, l.Release(ctx))
					}
				}
			})
			db := c.Node(1).DB()
			for _, kv := range []kvstore.KV{db, c.Node(2), c.Client(nil), &line{KV: db}, &unsure{DB: db}, overtaken{db}} {
				time.Sleep(time.Second)
				before := turns.Load()
				once(t, kv)
				require.LessOrEqual(t, turns.Load()-before, int32(2), "%T", kv)
			}
		})
	}
}

func TestWaitersAreServedInOrder(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		var served atomic.Int32
		var waiters sync.WaitGroup
		ways := []kvstore.KV{c.Node(1), c.Client(nil), &line{KV: c.Node(2)}}
		for i := range 9 {
			waiters.Go(func() {
				l, err := lock.Acquire(ctx, ways[i%3], name, ttl)
				if assert.NoError(t, err) {
					assert.EqualValues(t, i+1, served.Add(1))
					assert.NoError(t, l.Release(ctx))
				}
			})
			awaitQueued(t, c.Node(0).DB(), i+1)
		}
		time.Sleep(3 * ttl)

		_, err := lock.Try(ctx, c.Node(0), name, ttl)
		require.ErrorIs(t, err, lock.ErrHeld)
		conflict, _ := errors.AsType[*kvstore.ConflictError](err)
		require.Equal(t, name, conflict.Item.Key)
		require.True(t, conflict.Item.Found())

		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
		_, err = c.Node(0).Get(ctx, queueName, kvstore.Strong)
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	})
}

func TestDeadWaitersDelayOthersForOneLease(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder, doomed := try(t, c.Node(0)), c.Client(nil)
		var waiters sync.WaitGroup
		for range 10 {
			waiters.Go(func() {
				_, err := lock.Acquire(ctx, doomed, name, ttl)
				assert.ErrorIs(t, err, kvstore.ErrClosed)
			})
		}
		awaitQueued(t, c.Node(0).DB(), 10)
		require.NoError(t, doomed.Close())
		waiters.Wait()
		require.NoError(t, holder.Release(ctx))

		began := c.Now()
		for range 20 { // Waiters that come and go must not keep the dead ones' entries alive.
			waiters.Go(func() {
				if l, err := lock.Acquire(within(t, lease/10), c.Node(2), name, ttl); err == nil {
					assert.NoError(t, l.Release(ctx))
				}
			})
			time.Sleep(lease / 25)
		}
		once(t, c.Node(1))
		require.Less(t, c.Now()-began, lease+time.Second/2)
		waiters.Wait()
	})
}

func TestWaiterThatGivesUpLeavesTheQueue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(1).DB(), c.Client(nil)} {
			for d := time.Millisecond; d < 30*time.Millisecond; d += time.Millisecond {
				holder := try(t, c.Node(0))
				_, err := lock.Acquire(within(t, d), kv, name, ttl)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NoError(t, holder.Release(ctx))
			}
		}
	})
}

func TestWaiterThatCannotWriteHoldsUpNobody(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		var broken atomic.Bool
		var waiter sync.WaitGroup
		waiter.Go(func() {
			_, err := lock.Acquire(within(t, 3*ttl), &line{KV: c.Node(1), put: func(send func() error) error {
				if broken.Load() {
					return kvstore.ErrUnavailable
				}
				return send()
			}}, name, ttl)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		})
		awaitQueued(t, c.Node(0).DB(), 1)
		broken.Store(true)
		require.NoError(t, holder.Release(ctx))
		began := c.Now()
		once(t, c.Node(2))
		require.Less(t, c.Now()-began, lease+time.Second/2)
		waiter.Wait()
	})
}

func TestLockWorksWithoutItsQueue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		_, err := db.Put(ctx, queueName, []byte("a user's"))
		require.NoError(t, err)
		for _, name := range []string{name, strings.Repeat("n", 4<<10)} { // The second leaves no room for a suffix.
			holder, err := lock.Try(ctx, db, name, ttl)
			require.NoError(t, err)
			time.AfterFunc(ttl, func() { _ = holder.Release(ctx) })
			next, err := lock.Acquire(within(t, ttl+time.Second), c.Node(1).DB(), name, ttl)
			require.NoError(t, err)
			require.NoError(t, next.Release(ctx))
		}
		it, err := db.Get(ctx, queueName)
		require.NoError(t, err)
		require.Equal(t, "a user's", string(it.Value))
	})
}

func TestMoreWaitersThanTheQueueHolds(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		var waiters sync.WaitGroup
		for i := range 140 {
			waiters.Go(func() {
				l, err := lock.Acquire(within(t, time.Minute), c.Node(i%3).DB(), name, ttl)
				if assert.NoError(t, err) {
					assert.NoError(t, l.Release(ctx))
				}
			})
		}
		time.Sleep(ttl)
		awaitQueued(t, c.Node(0).DB(), 128)
		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
	})
}
