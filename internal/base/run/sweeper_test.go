package run

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const testTick = 10*time.Millisecond + time.Nanosecond

func TestSweeperSkipsTicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sweeps atomic.Int32
		s := NewSweeper(testTick, func() bool {
			sweeps.Add(1)
			return false
		})
		defer s.Stop()
		for range 1000 {
			s.Schedule(100 * time.Millisecond)
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Hour)
		require.EqualValues(t, 10, sweeps.Load())
	})
}

func TestSweeperIsAtMostOneTickLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var deadlines []time.Time
		var last time.Time
		s := NewSweeper(testTick, func() bool {
			mu.Lock()
			defer mu.Unlock()
			assert.GreaterOrEqual(t, time.Since(last), testTick)
			last = time.Now()
			deadlines = slices.DeleteFunc(deadlines, func(d time.Time) bool {
				assert.LessOrEqual(t, time.Since(d), testTick)
				return time.Since(d) > 0
			})
			return len(deadlines) > 0
		})
		rng := rand.New(rand.NewPCG(1, 2))
		for range 2000 {
			dueIn := time.Duration(rng.IntN(100)) * time.Millisecond
			mu.Lock()
			deadlines = append(deadlines, time.Now().Add(dueIn))
			mu.Unlock()
			s.Schedule(dueIn)
			time.Sleep(time.Duration(rng.IntN(150)) * time.Millisecond)
		}
		time.Sleep(time.Second)
		s.Stop()
		require.Empty(t, deadlines)
	})
}

func TestSweeperDuringSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var began, ended atomic.Int32
		s := NewSweeper(testTick, func() bool {
			began.Add(1)
			time.Sleep(time.Second)
			ended.Add(1)
			return false
		})
		s.Schedule(0)
		time.Sleep(2 * testTick)
		s.Schedule(0)
		time.Sleep(2 * testTick)
		require.EqualValues(t, 1, began.Load(), "sweeps do not overlap")
		time.Sleep(time.Second)
		s.Stop()
		require.EqualValues(t, 2, ended.Load(), "the second sweep has run, and Stop has waited for it")
		s.Schedule(0)
		time.Sleep(time.Hour)
		require.EqualValues(t, 2, began.Load())
	})
}
