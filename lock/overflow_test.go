package lock_test

import (
	"context"
	"flag"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

var burstSize = flag.Int("waiters", 300, "how many waiters TestBurstDoesNotSlowHandOvers starts")

// A crowd is a set of waiters that release the lock as soon as they get it.
type crowd struct {
	sync.WaitGroup
	mu     sync.Mutex
	served []int
}

func (c *crowd) add(t *testing.T, waiting context.Context, kv kvstore.KV, id int) {
	c.Go(func() {
		l, err := lock.Acquire(waiting, kv, name, ttl)
		if err != nil {
			return // The tests count the waiters that were served.
		}
		c.mu.Lock()
		c.served = append(c.served, id)
		c.mu.Unlock()
		assert.NoError(t, l.Release(ctx))
	})
}

// A process makes a shared client look like that of another process.
type process struct {
	*client.Client
	id int
}

func requireNoKeys(t *testing.T, kv kvstore.KV) {
	t.Helper()
	for it, err := range kv.Scan(ctx) {
		require.NoError(t, err)
		require.Failf(t, "a key is left", "%s: %s", it.Key, it.Value)
	}
}

func TestBurstDoesNotSlowHandOvers(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, way := range []string{"embedded", "client", "processes"} {
		t.Run(way, func(t *testing.T) {
			if way != "client" {
				effort.SkipInQuickRun(t)
			}
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				clients := []*client.Client{c.Client(nil), c.Client(nil), c.Client(nil)}
				timePerWaiter := func(n int) time.Duration {
					began := time.Now()
					waiting := within(t, time.Duration(n)*100*time.Millisecond)
					var waiters crowd
					for i := range n {
						ways := map[string]kvstore.KV{
							"embedded":  c.Node(i % 3).DB(),
							"client":    clients[0],
							"processes": process{clients[i%3], i},
						}
						waiters.add(t, waiting, ways[way], i)
					}
					waiters.Wait()
					require.Equal(t, n, len(waiters.served))
					return time.Since(began) / time.Duration(n)
				}
				once(t, clients[0])
				few := timePerWaiter(30)
				many := timePerWaiter(*burstSize)
				t.Logf("%v for each of 30 waiters, %v for each of %d", few, many, *burstSize)
				require.Less(t, many, few*5/4)
				requireNoKeys(t, clients[0])
			})
		})
	}
}

// arrivalGap is long enough for a waiter to get its place before the next one arrives.
const arrivalGap = 30 * time.Millisecond

func TestOverflowKeepsTheOrder(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		ways := []kvstore.KV{c.Node(1).DB(), c.Client(nil)}
		patient := within(t, time.Minute)
		impatient, giveUp := context.WithCancel(patient)
		var waiters crowd
		for i := range 280 {
			switch {
			case i >= 180 && i < 260: // These include all of the second segment.
				waiters.add(t, impatient, ways[i%2], i)
			case i == 128 || i == 270: // These cannot watch.
				waiters.add(t, patient, &line{KV: ways[0]}, i)
			default:
				waiters.add(t, patient, ways[i%2], i)
			}
			time.Sleep(arrivalGap)
		}
		giveUp()
		require.NoError(t, holder.Release(ctx))
		for i := range 10 { // Newcomers must not take the places that become free in front.
			time.Sleep(10 * arrivalGap)
			waiters.add(t, patient, ways[i%2], 280+i)
		}
		waiters.Wait()
		require.Len(t, waiters.served, 210)
		require.True(t, slices.IsSorted(waiters.served), "%v", waiters.served)
		requireNoKeys(t, ways[0])
	})
}

func TestDeadWaitersInAllSegmentsDelayOthersOnce(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		doomed := c.Client(nil)
		ways := []kvstore.KV{c.Node(1).DB(), doomed, doomed, doomed}
		var waiters crowd
		for i := range 320 {
			waiters.add(t, within(t, time.Minute), ways[i%4], i)
			time.Sleep(arrivalGap)
		}
		require.NoError(t, doomed.Close())
		require.NoError(t, holder.Release(ctx))
		began := time.Now()
		waiters.Wait()
		require.Len(t, waiters.served, 80)
		require.Less(t, time.Since(began), 2*lease)
		require.True(t, slices.IsSorted(waiters.served[32:]), "%v", waiters.served)
	})
}

func TestBacklogDrainsAfterAnOutage(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		holder := try(t, c.Node(0))
		var waiters crowd
		for i := range 220 {
			waiters.add(t, within(t, 35*time.Second), c.Node(i%3).DB(), i)
		}
		time.Sleep(2 * time.Second)
		c.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(8 * time.Second)
		c.Heal()
		require.ErrorIs(t, holder.Release(ctx), lock.ErrLost)
		waiters.Wait()
		require.Len(t, waiters.served, 220)
	})
}

func TestLockWorksWithoutItsOverflow(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		_, err := db.Put(ctx, queueName+".next", []byte("a user's"))
		require.NoError(t, err)
		holder := try(t, db)
		var waiters crowd
		for i := range 135 {
			waiters.add(t, within(t, time.Minute), db, i)
		}
		awaitQueued(t, db, 128)
		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
		require.Len(t, waiters.served, 135)
		it, err := db.Get(ctx, queueName+".next")
		require.NoError(t, err)
		require.Equal(t, "a user's", string(it.Value))
	})
}
