package resp

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSlowReadersHoldNoMemory(t *testing.T) {
	const limit, clients = 1 << 20, 20
	large := strings.Repeat("v", limit/4)
	for _, lines := range [][]string{
		slices.Repeat([]string{"GET k"}, 500),
		append(slices.Repeat([]string{"GET small"}, 20), "GET k", "GET k", "GET k"),
		{"MGET k k"}, {"SMEMBERS s"}, {"SSCAN s 0"}, {"SUNION s s"}, {"SDIFF s none"}, {"KEYS *"}, {"SCAN 0 COUNT 1000"},
	} {
		inVirtualTime(t, Options{BufferBytes: limit}, func(t *testing.T, s *Server, connect func() *wire) {
			w, names := connect(), numbered("%04000d", 50)
			w.pipe("SET k "+large, "SADD s "+strings.Join(names, " "), "MSET "+strings.Join(names, " v ")+" v")
			for range clients {
				go connect().Write(encode(lines...))
			}
			for range 5 {
				time.Sleep(stuckAfter / 3)
				synctest.Wait()
				used, _ := s.budget.stats()
				require.Positive(t, used, lines[0])
				require.Less(t, used, 2*limit, lines[0])
				require.Zero(t, s.readBudget.Add(0), "nobody holds a value while waiting")
				require.Equal(t, "nil", w.do("GET small"))
			}
			time.Sleep(s.timeout)
			require.Equal(t, 1+len(large), len(w.do("GET k")), "those that are stuck have made room")
			time.Sleep(s.timeout + 2*clientTimeout)
			require.Regexp(t, `(?s)connected_clients:1\r.*mem_clients_normal:0\r`, w.do("INFO"))
		})
	}
}

func TestClientsThatReadAreNeverCutOff(t *testing.T) {
	inVirtualTime(t, Options{BufferBytes: 1 << 20}, func(t *testing.T, s *Server, connect func() *wire) {
		large := strings.Repeat("v", 300<<10)
		connect().do("SET k " + large)
		replies := make([][]string, 20)
		var all sync.WaitGroup
		for i := range replies {
			w := connect()
			all.Go(func() {
				w.Write(encode("INCR n", "SET other "+large, "MGET k k k k", "GET k"))
				time.Sleep(stuckAfter / 10)
				replies[i] = []string{w.reply(), w.reply(), w.reply(), w.reply()}
			})
		}
		all.Wait()
		for _, got := range replies {
			require.True(t, slices.Equal(got[1:], []string{"+OK", "*4" + strings.Repeat(" $"+large, 4), "$" + large}), "%.60q", got)
		}
		require.Equal(t, "$20", connect().do("GET n"))
	})
}

func TestNoValueIsReadWithoutRoom(t *testing.T) {
	inVirtualTime(t, Options{BufferBytes: 1 << 20}, func(t *testing.T, s *Server, connect func() *wire) {
		w := connect()
		w.pipe("SET k "+strings.Repeat("v", 100<<10), "SET small v", "SADD s "+strings.Join(numbered("%04000d", 25), " "))
		all := s.readBudget.Claim(t.Context())
		require.True(t, all.Take(1<<20))
		for _, line := range []string{"GET k", "STRLEN k", "TYPE k", "TTL k", "EXISTS k small", "MGET small k", "DEL k", "DEL k k", "EXPIRE k 9",
			"SET k v KEEPTTL", "INCR k", "SADD s a", "SCARD s", "SINTER s s", "SCAN 0", "KEYS *", "DBSIZE"} {
			w.SetDeadline(time.Now().Add(long))
			require.Regexp(t, "^-TRYAGAIN", w.do(line), line)
		}
		require.Equal(t, "$v", w.do("GET small"))
		time.AfterFunc(time.Second, all.Release)
		require.Equal(t, ":102400", w.do("STRLEN k"))
	})
}
