package lock_test

import (
	"bytes"
	"context"
	"fmt"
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

func TestImpatientCallerDoesNotSignalOverload(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		holder := try(t, db)
		release := time.After(9 * time.Second)
		var waiters crowd
		for i := range 10 {
			waiters.add(t, within(t, 10*time.Second), db, i)
			time.Sleep(arrivalGap)
		}
		time.Sleep(8500 * time.Millisecond)
		_, err := lock.Acquire(within(t, 100*time.Millisecond), db, name, ttl)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		<-release
		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
		require.Equal(t, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, waiters.served)
	})
}

func TestWithdrawnWaitersTakeIdleLockAfterOverload(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		holder := try(t, db)
		release := time.After(9 * time.Second)
		var waiters crowd
		for i := range 20 {
			timeout := 10 * time.Second
			if i < 6 {
				timeout = 8 * time.Second // These time out one after another at the head, as under overload.
			}
			waiters.add(t, within(t, timeout), db, i)
			time.Sleep(arrivalGap)
		}
		// Timeouts behind a slow holder leave no mark, so set one.
		time.Sleep(5 * time.Second)
		_, err := db.Update(ctx, name+".lock-queue", func(it kvstore.Item) ([]byte, error) {
			mark := fmt.Appendf(nil, " timeout=10000 overloaded-until=%d\n", time.Now().Add(6*time.Second).UnixMilli())
			return bytes.Replace(it.Value, []byte("\n"), mark, 1), nil
		}, kvstore.KeepTTL)
		require.NoError(t, err)
		<-release
		require.NoError(t, holder.Release(ctx))
		waiters.Wait()
		require.Len(t, waiters.served, 14)
		requireNoKeys(t, db)
	})
}

func TestTimeoutsEndAfterBriefOverload(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		began := time.Now()
		var turns, lastTimeout atomic.Int64
		var workers sync.WaitGroup
		for range 40 {
			workers.Go(func() {
				for time.Since(began) < 5*time.Second {
					l, err := lock.Acquire(within(t, time.Second), db, name, ttl)
					if err != nil {
						lastTimeout.Store(int64(time.Since(began)))
						continue
					}
					if turns.Add(1) == 45 {
						time.Sleep(400 * time.Millisecond)
					}
					time.Sleep(10 * time.Millisecond) // With the hand-over, a turn takes about 20 ms.
					assert.NoError(t, l.Release(ctx))
				}
			})
		}
		workers.Wait()
		last := time.Duration(lastTimeout.Load())
		t.Logf("%d turns in %v, with the last timeout after %v", turns.Load(), time.Since(began), last)
		require.Positive(t, last, "the long turn must cause a timeout")
		require.Less(t, last, 4*time.Second)
	})
}

// countTimeoutsOfWorkers lets 20 workers take turns of 100 ms, so that each waits a little over 2 s of the 3 s that it
// allows. The 25th turn takes longer by delay.
func countTimeoutsOfWorkers(t *testing.T, c *kvtest.Cluster, delay time.Duration) int64 {
	end := time.Now().Add(12 * time.Second)
	var turns, timeouts atomic.Int64
	var workers sync.WaitGroup
	for i := range 20 {
		workers.Go(func() {
			for time.Now().Before(end) {
				l, err := lock.Acquire(within(t, 3*time.Second), c.Node(i%3).DB(), name, ttl)
				if err != nil {
					timeouts.Add(1)
					continue
				}
				if turns.Add(1) == 25 {
					time.Sleep(delay)
				}
				time.Sleep(100 * time.Millisecond)
				assert.NoError(t, l.Release(ctx))
			}
		})
		time.Sleep(20 * time.Millisecond)
	}
	workers.Wait()
	return timeouts.Load()
}

func TestShortTimeoutsDoNotFailPatientWaiters(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var hasty sync.WaitGroup
		for range 3 {
			hasty.Go(func() {
				for range 6 {
					time.Sleep(500 * time.Millisecond)
					if l, err := lock.Acquire(within(t, 2*time.Second), c.Node(0).DB(), name, ttl); err == nil {
						assert.NoError(t, l.Release(ctx))
					}
				}
			})
		}
		assert.Zero(t, countTimeoutsOfWorkers(t, c, 0))
		hasty.Wait()
	})
}

func TestSlowHolderFailsOnlyTheWaitersThatItDelaysTooLong(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		timeouts := countTimeoutsOfWorkers(t, c, 1100*time.Millisecond)
		require.Positive(t, timeouts)
		require.LessOrEqual(t, timeouts, int64(3))
	})
}
