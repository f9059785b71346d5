package lock_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// stepWall moves the contenders' wall clock, but neither their monotonic clock nor their timers.
func stepWall(d time.Duration) { lock.WallAhead.Add(int64(d)) }

func TestHolderNoticesThatItsMachineSlept(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		l := try(t, c.Node(0))
		stepWall(ttl)
		require.True(t, lost(l), "one that asks is told at once")
		require.ErrorIs(t, l.Release(ctx), lock.ErrLost)

		l, err := lock.Try(ctx, c.Node(0), name, time.Hour)
		require.NoError(t, err)
		work, woke := l.Context(), c.Now()
		stepWall(time.Hour)
		<-work.Done()
		require.LessOrEqual(t, c.Now()-woke, time.Second/4, "one that waits is told soon")
		require.ErrorIs(t, context.Cause(work), lock.ErrLost)
	})
}

func TestLockOutlastsShortSleeps(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		l, err := lock.Try(ctx, c.Node(0), name, time.Hour)
		require.NoError(t, err)
		for range 5 {
			stepWall(20 * time.Minute)
			time.Sleep(time.Second)
		}
		require.NoError(t, l.Release(ctx))
	})
}

func TestWallClockThatIsSetBackExtendsNoLock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		l, began := try(t, c.Node(0)), c.Now()
		c.Partition([]int{0})
		stepWall(-time.Hour)
		<-l.Lost()
		require.LessOrEqual(t, c.Now()-began, ttl*2/3)
	})
}

func TestAnswerFromBeforeASleepIsNotTakenForTheLock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		_, err := lock.Try(ctx, &line{KV: c.Node(0), put: func(send func() error) error {
			defer stepWall(ttl)
			return send()
		}}, name, ttl)
		require.ErrorIs(t, err, kvstore.ErrTimeout)
		free(t, c.Node(1))
	})
}
