package keylock

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
)

// serve has calls arrive at a steady rate, each with a second to hold the lock and to work for 80 ms after that. It gives
// those that had the time.
func serve(t *testing.T, calls int, every, hold time.Duration) (served []int) {
	var l Locks
	var wg sync.WaitGroup
	for i := range calls {
		wg.Go(func() {
			deadline := time.Now().Add(time.Second)
			unlock, err := l.Lock(t.Context(), "key", deadline)
			if err != nil {
				return
			}
			defer unlock()
			time.Sleep(min(hold, time.Until(deadline)))
			if time.Until(deadline) >= 80*time.Millisecond {
				served = append(served, i)
			}
		})
		time.Sleep(every)
	}
	wg.Wait()
	require.Empty(t, l.mu.locks)
	return served
}

func TestLocksKeepTheOrderOfArrival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, []int{0, 1, 2, 3}, serve(t, 4, time.Millisecond, 120*time.Millisecond))
	})
}

// TestLocksStarveNobodyAfterAStall: callers that come back at once must not keep the lock from those that have waited.
func TestLocksStarveNobodyAfterAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Locks
		var wg sync.WaitGroup
		stalled, err := l.Lock(t.Context(), "key", run.Forever)
		require.NoError(t, err)
		time.AfterFunc(600*time.Millisecond, stalled)
		for range 50 {
			wg.Go(func() {
				for range 20 {
					unlock, err := l.Lock(t.Context(), "key", time.Now().Add(time.Second))
					if !assert.NoError(t, err) {
						return
					}
					time.Sleep(2 * time.Millisecond)
					unlock()
				}
			})
		}
		wg.Wait()
	})
}

// TestLocksServeWhatTheyCanOfTooMany: the key gets three calls in the time in which it can serve two.
func TestLocksServeWhatTheyCanOfTooMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Greater(t, len(serve(t, 750, 80*time.Millisecond, 120*time.Millisecond)), 490)
		require.Greater(t, len(serve(t, 7500, 4*time.Millisecond, 6*time.Millisecond)), 4900)
	})
}
