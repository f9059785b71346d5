package resp

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// simulate runs a scenario in virtual time, with a client at each of three members.
func simulate(t *testing.T, scenario func(t testing.TB, c *kvtest.Cluster, at []*wire)) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		var at []*wire
		for _, n := range c.Nodes() {
			p := make(pipes)
			defer serve(p, n.DB(), Options{}).Close()
			near, far := net.Pipe()
			p <- far
			at = append(at, newWire(c.T, near))
			near.SetDeadline(time.Time{})
		}
		scenario(c.T, c, at)
	})
}

func TestFrozenMemberUndoesNothing(t *testing.T) {
	simulate(t, func(t testing.TB, c *kvtest.Cluster, at []*wire) {
		const keys, frozen = 12, 30 * time.Second
		for _, format := range []string{"SET set%d old", "SET del%d old", "SET n%d 5"} {
			at[0].pipe(numbered(format, keys)...)
		}
		c.Freeze(2, frozen)
		at[2].Write(encode(numbered("EXPIRE del%d 9000", keys)...))
		expect := func(w *wire, format, want string) {
			for _, line := range numbered(format, keys) {
				require.Regexp(t, want, w.do(line), line)
			}
		}
		expect(at[0], "EXPIRE set%d 9000", "^(:1|-UNCERTAIN)")
		expect(at[0], "EXPIRE del%d 9000", "^(:1|-UNCERTAIN)")
		expect(at[1], "SET set%d new", "OK")
		expect(at[1], "DEL del%d", "^:1")
		expect(at[1], "INCR n%d", "^:6")
		for range keys {
			at[2].reply()
		}
		time.Sleep(frozen)
		c.Settle()
		for _, w := range at {
			expect(w, "GET set%d", "^.new")
			expect(w, "TTL set%d", "^:-1")
			expect(w, "GET del%d", "^nil")
			expect(w, "GET n%d", "^.6")
		}
	})
}

func TestIncrThatWasStoredIsNotRepeated(t *testing.T) {
	simulate(t, func(t testing.TB, _ *kvtest.Cluster, at []*wire) {
		unknown := 0
		for i, key := range numbered("k%d", 300) {
			at[0].Write(encode("INCR " + key))
			time.Sleep(time.Duration(i) * 20 * time.Microsecond)
			require.Equal(t, "+OK", at[1].do("SET "+key+" 10"))
			if strings.HasPrefix(at[0].reply(), "-UNCERTAIN") {
				unknown++
				require.Equal(t, "$10", at[1].do("GET "+key))
			}
		}
		require.Positive(t, unknown)
	})
}

func TestDelSparesALaterSetOfTheSameValue(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	w.do("SET k v")
	deleted, err := s.load("k", s.opts.Read)
	require.NoError(t, err)
	w.pipe("DEL k", "SET k v")
	require.NoError(t, s.deleteRewritten(deleted))
	require.Equal(t, "$v", w.do("GET k"))
}
