package throttle

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
)

// readFor starts 2,000 reads a second, and returns how many had to wait for their turn. disk returns the
// duration of the i-th read, and is not called concurrently.
func readFor(t *testing.T, q *ReadQueue, seconds int, disk func(i int) time.Duration) int {
	const perSecond = 2000
	var readers sync.WaitGroup
	var mu sync.Mutex
	var delayed atomic.Int32
	for i := range seconds * perSecond {
		readers.Go(func() {
			began := time.Now()
			turn, ok := q.AcquirePermit(began, began.Add(time.Second))
			if time.Since(began) > 0 {
				delayed.Add(1)
			}
			if !ok {
				return
			}
			defer q.ReleasePermit(turn)
			mu.Lock()
			takes := disk(i)
			mu.Unlock()
			_ = run.Pause(t.Context(), takes)
		})
		require.NoError(t, run.Pause(t.Context(), time.Second/perSecond))
	}
	readers.Wait()
	return int(delayed.Load())
}

const usualRead = 5 * time.Millisecond

func withOutliers(every int, takes time.Duration) func(int) time.Duration {
	return func(i int) time.Duration {
		if i%every == every-1 {
			return takes
		}
		return usualRead
	}
}

func TestHealthyDiskIsNotLimited(t *testing.T) {
	for name, disk := range map[string]func(int) time.Duration{
		"rare outliers":     withOutliers(1000, 150*time.Millisecond),
		"long outliers":     withOutliers(500, time.Second),
		"frequent outliers": withOutliers(20, 150*time.Millisecond),
		"a stall each second": func(i int) time.Duration {
			return max(300*time.Millisecond-time.Duration(i%2000)*time.Second/2000, usualRead)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				require.Zero(t, readFor(t, new(ReadQueue), 3, disk))
			})
		})
	}
}

func TestThrottledDiskIsLimitedUntilItRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q ReadQueue
		var idleAt time.Time
		var longest time.Duration
		readFor(t, &q, 5, func(i int) time.Duration {
			if i%5 != 0 {
				return 20 * time.Microsecond // a hit in the page cache
			}
			takes := max(time.Until(idleAt), 0) + time.Second/150
			idleAt = time.Now().Add(takes)
			longest = max(longest, takes)
			return takes
		})
		require.Less(t, longest, time.Second)

		healthy := withOutliers(1000, 150*time.Millisecond)
		readFor(t, &q, 1, healthy)
		require.Zero(t, readFor(t, &q, 2, healthy))
	})
}
