package resp

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNodeCountsEachCombinedCommand(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		s.db.MeasureLatencies()
		w := connect()
		for _, command := range []string{"INCR k", "EXPIRE k 100", "SET k 1", "GET k", "APPEND k 1", "DEL k"} {
			w.pipe(slices.Repeat([]string{command}, 20)...)
		}
		m := s.db.Metrics()
		require.EqualValues(t, 20, m.Gets)
		require.EqualValues(t, 100, m.Puts+m.Deletes+m.Updates)
		var timed uint64
		for _, l := range m.Latencies {
			timed += l.Count
		}
		require.EqualValues(t, 120, timed)
		time.Sleep(10 * time.Second)
		hot, err := s.db.HotKeys(t.Context())
		require.NoError(t, err)
		require.InEpsilon(t, 2, hot.Rows[0].ReadsPerSecond, 0.03)
		require.InEpsilon(t, 10, hot.Rows[0].WritesPerSecond, 0.03)
	})
}

func TestWaitForTurnIsASlowCall(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		s.keyQueues.enqueueIfBusy("k", nil)
		w := connect()
		w.Write(encode("INCR k"))
		synctest.Wait()
		time.Sleep(300 * time.Millisecond)
		next := s.keyQueues.dequeueWaitersForNextWrite("k", 0)
		next[0].lead <- next
		require.Equal(t, ":1", w.reply())
		slow, err := s.db.SlowCalls(t.Context())
		require.NoError(t, err)
		require.Len(t, slow.Rows, 1)
		require.Equal(t, "other calls on the key", slow.Rows[0].WaitedFor)
		require.InDelta(t, 0.3, slow.Rows[0].Seconds, 0.01)
	})
}

func TestNodeCountsEachCommandOfATransaction(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		connect().pipe("MULTI", "GET k", "INCR k", "PING", "INCR k", "EXPIRE k 100", "EXEC")
		m := s.db.Metrics()
		require.EqualValues(t, 1, m.Gets)
		require.EqualValues(t, 3, m.Updates)
	})
}
