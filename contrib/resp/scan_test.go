package resp

import (
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// scanned counts the pages that the node has read since MeasureLatencies.
func scanned(db *kvstore.DB) (n uint64) {
	for _, l := range db.Metrics().Latencies {
		if l.Call == "scan" {
			n += l.Count
		}
	}
	return n
}

func TestScanDoesBoundedWork(t *testing.T) {
	s := single(t, nil)
	s.db.MeasureLatencies()
	var b kvstore.Batch
	for keys := range slices.Chunk(numbered("k%d", 40000), kvstore.MaxBatch) {
		for _, key := range keys {
			if strings.HasSuffix(key, "000") {
				b.Put(key, nil)
			} else {
				b.Delete(key)
			}
		}
		require.NoError(t, s.db.Apply(t.Context(), &b))
		b.Reset()
	}
	w := dial(t, s.Addr())
	for options, want := range map[string]int{"": 39, "MATCH cart:*": 0, "MATCH k1*": 11, "TYPE set": 0, "COUNT 9000000000": 39} {
		var found []string
		calls := 0
		for at := "0"; calls == 0 || at != "0"; calls++ {
			before := scanned(s.db)
			words := strings.Fields(w.do("SCAN " + at + " " + options))
			at, found = words[1][1:], append(found, words[3:]...)
			require.LessOrEqual(t, scanned(s.db)-before, uint64(maxCount/minLaterPageCount), options)
		}
		require.Greater(t, calls, 2, options)
		require.Len(t, found, want, options)
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(found))), want, options)
	}
}

func TestKeysOfGroupsAreNotListed(t *testing.T) {
	s := single(t, nil)
	key := kvstore.Group("sessions/ann").Key("phone")
	_, err := s.db.Put(t.Context(), key, []byte("v"))
	require.NoError(t, err)
	w := dial(t, s.Addr())
	require.Equal(t, "+OK", w.do(`SET "\xffbinary" v`))
	require.Equal(t, []string{"*1 $\xffbinary", "*0", "*2 $0 *1 $\xffbinary", ":1"}, w.pipe("KEYS *", "KEYS *phone*", "SCAN 0", "DBSIZE"))
}

// busyFor keeps the room for values from the server's commands until they have run for so long.
func busyFor(t *testing.T, s *Server, d time.Duration) {
	all := s.readBudget.Claim(t.Context())
	require.True(t, all.Take(s.budget.limit))
	time.AfterFunc(d, all.Release)
}

func TestLongCommandsEndWithTheirClients(t *testing.T) {
	s := single(t, nil)
	dial(t, s.Addr()).do("SET k " + strings.Repeat("v", 1<<20))
	endless := encode("EXISTS" + strings.Repeat(" k", clientLimits.args-1))
	for _, linger := range []int{0, -1} { // a reset, and an orderly close
		eventually(t, func() bool { return len(s.connections()) <= 1 })
		before := s.db.Metrics().Gets
		w := dial(t, s.Addr())
		w.Write(endless)
		eventually(t, func() bool { return s.db.Metrics().Gets > before })
		w.Conn.(*net.TCPConn).SetLinger(linger)
		w.Close()
		closed := s.db.Metrics().Gets
		eventually(t, func() bool { return len(s.connections()) == 1 })
		require.Less(t, s.db.Metrics().Gets-closed, uint64(clientLimits.args/2))
	}
}

func TestScansEndWithTheirClients(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		connect().do("MSET " + strings.Join(numbered("k%d v", 10000), " "))
		s.db.MeasureLatencies()
		for _, line := range []string{"DBSIZE", "KEYS *"} {
			before, w := scanned(s.db), connect()
			busyFor(t, s, time.Second)
			w.Write(encode(line))
			w.Close()
			time.Sleep(2 * time.Second)
			require.EqualValues(t, 1, scanned(s.db)-before, line)
		}
	})
}

func TestClientThatHasOnlyStoppedSendingIsAnswered(t *testing.T) {
	s := single(t, nil)
	dial(t, s.Addr()).do("MSET " + strings.Join(numbered("k%d v", 5000), " "))
	w := dial(t, s.Addr())
	busyFor(t, s, 4*clientCheckInterval)
	w.Write(encode("PING", "DBSIZE", "KEYS k4999", "INCR n"))
	w.Conn.(*net.TCPConn).CloseWrite()
	require.Equal(t, []string{"+PONG", ":5000", "*1 $k4999", ":1", "closed"}, []string{w.reply(), w.reply(), w.reply(), w.reply(), w.reply()})
}

func TestScanLeavesStringsAtTheOwners(t *testing.T) {
	s := single(t, nil)
	s.db.MeasureLatencies()
	for _, key := range numbered("k%d", 8) {
		_, err := s.db.Put(t.Context(), key, make([]byte, 1<<20))
		require.NoError(t, err)
	}
	w := dial(t, s.Addr())
	require.Equal(t, []string{":1", ":1", ":1"}, w.pipe("SADD full a", "SADD emptied a", "SREM emptied a"))
	require.Equal(t, "*2 $0 *1 $full", w.do("SCAN 0 TYPE set COUNT 100"))
	require.Less(t, scanned(s.db), uint64(4), "each string would fill a page")
	require.Equal(t, ":9", w.do("DBSIZE"))
}
