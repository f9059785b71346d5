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

func callTask(task func()) { task() }

// goroutineID returns the number in the first line of the caller's stack trace.
func goroutineID() string { return strings.Fields(string(debug.Stack()))[1] }

func TestReusedWorkersKeepOnlyTheGoroutinesThatTheyNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewReusedWorkers(2*maxIdleWorkers, callTask)
		defer w.Wait()
		count := func() int {
			synctest.Wait()
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.mu.count
		}
		// The second round shows that trimming starts again after all workers have ended.
		for range 2 {
			for range 2 * maxIdleWorkers {
				require.True(t, w.TryGo(func() { time.Sleep(time.Millisecond) }))
			}
			time.Sleep(time.Millisecond)
			require.Equal(t, maxIdleWorkers, count())

			goroutines := map[string]bool{}
			for range 10 {
				require.True(t, w.TryGo(func() { goroutines[goroutineID()] = true }))
				time.Sleep(trimInterval / 3)
				synctest.Wait()
			}
			require.Len(t, goroutines, 1)
			require.Equal(t, 1, count())

			time.Sleep(2 * trimInterval)
			require.Zero(t, count())
			require.Nil(t, w.mu.trimTimer, "an idle node is not woken")
		}
	})
}

// A batchCounter counts the batches that have begun, and those that have not ended.
type batchCounter struct{ begun, open atomic.Int64 }

func (b *batchCounter) BeginSendBatch() {
	b.begun.Add(1)
	b.open.Add(1)
}

func (b *batchCounter) EndSendBatch() { b.open.Add(-1) }

func TestReusedWorkersEndEveryBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var batches batchCounter
		w := NewReusedWorkers(2, callTask)
		w.Batcher = &batches
		block := func() { time.Sleep(time.Second) }
		require.True(t, w.TryGo(block))
		synctest.Wait()
		require.Zero(t, batches.open.Load(), "a task that blocks delays no message")

		require.True(t, w.TryGo(block))
		require.False(t, w.TryGo(block))
		w.Wait()
		require.False(t, w.TryGo(block))
		require.EqualValues(t, 2, batches.begun.Load())
		require.Zero(t, batches.open.Load())
	})
}

func TestReusedWorkersKeepTheirLimitAndEndAtWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewReusedWorkers(2, callTask)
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
