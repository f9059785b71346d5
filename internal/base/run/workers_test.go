package run

import (
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReusedWorkersKeepGoroutinesOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewReusedWorkers(4)
		defer w.Wait()
		goroutines := map[string]int{}
		for range 10 {
			require.True(t, w.TryGo(func() { goroutines[goroutineID()]++ }))
			synctest.Wait()
			time.Sleep(maxIdleTime / 2)
		}
		require.Len(t, goroutines, 1)

		time.Sleep(maxIdleTime)
		require.True(t, w.TryGo(func() { goroutines[goroutineID()]++ }))
		synctest.Wait()
		require.Len(t, goroutines, 2, "the idle goroutine has ended")
	})
}

// goroutineID returns the number in the first line of the caller's stack trace.
func goroutineID() string { return strings.Fields(string(debug.Stack()))[1] }

func TestReusedWorkersKeepTheirLimitAndEndAtWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewReusedWorkers(2)
		var ended atomic.Int64
		work := func() {
			time.Sleep(time.Second)
			ended.Add(1)
		}
		for range 2 {
			require.True(t, w.TryGo(work))
			require.True(t, w.TryGo(work))
			require.False(t, w.TryGo(work))
			time.Sleep(time.Second)
			synctest.Wait()
		}

		require.True(t, w.TryGo(work))
		began := time.Now()
		w.Wait()
		require.Equal(t, time.Second, time.Since(began), "Wait waits for the running function, but not for idle goroutines")
		require.EqualValues(t, 5, ended.Load())
		require.False(t, w.TryGo(work))
		w.Wait()
	})
}
