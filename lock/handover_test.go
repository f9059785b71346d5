package lock_test

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// TestCostOfAHandOver has round trips and syncs of 1 ms, so two conditional writes and a read take 7 ms.
func TestCostOfAHandOver(t *testing.T) {
	const contenders, turns, ms = 8, 10, time.Millisecond
	var transfers atomic.Int64
	o := &kvtest.Options{MinDelay: ms / 2, MaxDelay: ms/2 + ms/100, MinSync: ms, MaxSync: ms + ms/50}
	o.Link = func(_, _ int) kvtest.Link {
		transfers.Add(1) // twice for each message
		return kvtest.Link{}
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		once(t, c.Node(0).DB()) // The first strong call of a cluster waits for more.
		began, before := time.Now(), transfers.Load()
		var all sync.WaitGroup
		for i := range contenders {
			all.Go(func() {
				for range turns {
					once(t, c.Node(i%3).DB())
				}
			})
		}
		all.Wait()
		assert.Less(t, time.Since(began)/(contenders*turns), 9*ms)
		assert.Less(t, (transfers.Load()-before)/2/(contenders*turns), int64(75), "messages")
	})
}

// A sluggish KV waits before each Update, which only the queue needs.
type sluggish struct{ *kvstore.DB }

const sluggishness = 300 * time.Millisecond

func (s sluggish) Update(ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption) (kvstore.Item, error) {
	time.Sleep(sluggishness)
	return s.DB.Update(ctx, key, fn, opts...)
}

func TestHolderLeavesTheQueueBetweenAcquireAndRelease(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		const held = 500 * time.Millisecond
		first, began := try(t, c.Node(0)), time.Now()
		time.AfterFunc(held, func() { assert.NoError(t, first.Release(ctx)) })
		waiting, cancel := context.WithCancel(ctx)
		l, err := lock.Acquire(waiting, sluggish{c.Node(1).DB()}, name, ttl)
		cancel()
		require.NoError(t, err)
		require.Less(t, time.Since(began), held+sluggishness/2, "Acquire has waited for the queue")

		require.NoError(t, l.Release(within(t, sluggishness/3)))
		_, err = c.Node(0).Get(ctx, queueName, kvstore.Strong)
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	})
}

// A watchTimer is a Watcher that notes when its last watch has ended.
type watchTimer struct {
	kvstore.Watcher
	ended time.Time
}

func (w *watchTimer) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	return func(yield func(kvstore.Event, error) bool) {
		w.Watcher.Watch(ctx, opts...)(yield)
		w.ended = time.Now()
	}
}

func TestLockThatIsFreedBeforeTheWatchIsTakenAtOnce(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder, watches := try(t, c.Node(0)), &watchTimer{Watcher: c.Node(1)}
		var tried time.Time
		once(t, struct {
			*line
			kvstore.Watcher
		}{&line{KV: c.Node(1), put: func(send func() error) error {
			tried = time.Now()
			err := send()
			assert.NoError(t, holder.Release(ctx))
			return err
		}}, watches})
		require.Equal(t, watches.ended, tried)
	})
}

func TestOverloadedNodeIsNotAskedAgainAtOnce(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var tried []time.Time
		once(t, &line{KV: c.Node(0), put: func(send func() error) error {
			tried = append(tried, time.Now())
			if len(tried) == 1 {
				return kvstore.ErrOverloaded
			}
			return send()
		}})
		require.GreaterOrEqual(t, tried[1].Sub(tried[0]), time.Millisecond)
	})
}
