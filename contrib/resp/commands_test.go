package resp

import (
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestCommandCannotBeRegisteredTwice(t *testing.T) {
	for _, name := range []string{"get", "setrange"} {
		registered := commandsByName[name]
		require.Panics(t, func() { registerCommand(&command{name: name}) }, name)
		require.Same(t, registered, commandsByName[name])
	}
}

func TestRefusalsChangeNothing(t *testing.T) {
	w := dial(t, single(t, nil).Addr())
	for _, line := range []string{"ZADD k 1 v", "KEYS *", "WHAT", "GET"} {
		require.Regexp(t, `^\+OK,\+QUEUED,-ERR.*,-EXECABORT.*,nil$`, strings.Join(w.pipe("MULTI", "SET k v", line, "EXEC", "GET k"), ","))
	}
	for _, lines := range [][]string{
		{"MSETNX k 1 other 2"},
		{"WATCH k other"},
		{"WATCH k", "WATCH other"},
		{"MULTI", "SET other v", "EXEC"}, // k is still watched
		{"MULTI", "SET {k}a v", "SET {k}b v", "EXEC"},
		{"MULTI", "MSET k 1 other 2", "EXEC"},
		{eval("return 1", "2 k other")},
		{eval("redis.call('set', KEYS[1], 1) redis.pcall('set', 'other', 1)", "1 k")},
		{eval("redis.call('set', 'k', 1) pcall(redis.call, 'get', 'other')", "0")},
		{"MULTI", "SET k v", eval("redis.call('get', 'other')", "0"), "EXEC"},
	} {
		require.Regexp(t, "^-CROSSSLOT", w.pipe(lines...)[len(lines)-1], lines)
	}
	require.Equal(t, []string{"+OK", ":0"}, w.pipe("MULTI", "INCR k", "DISCARD", "DBSIZE")[2:])
	require.Contains(t, w.do(`"a\r\n+OK\x1b"`), `unknown command "A\r\n+OK\x1b"`)
}

func TestOneNameOfAnotherType(t *testing.T) {
	w := dial(t, single(t, nil).Addr())
	w.pipe("SADD s a", "HSET h f 1")
	for _, line := range []string{"HGET s other", "HEXISTS s other", "HSTRLEN s other", "SISMEMBER h other"} {
		require.Contains(t, w.do(line), "WRONGTYPE", line)
	}
	require.Equal(t, []string{"$1", "nil", ":1", ":0"}, w.pipe("HGET h f", "HGET h other", "SISMEMBER s a", "SISMEMBER s other"))
}

func TestValuesAreThoseOfTheNode(t *testing.T) {
	s, ctx := single(t, nil), t.Context()
	w := dial(t, s.Addr())
	w.pipe("SET n 5 EX 9000", "INCR n", "SADD s a")
	require.NoError(t, s.db.Counter("n").Add(ctx, 10))
	require.NoError(t, s.db.Set("s").Remove(ctx, "a"))
	require.NoError(t, s.db.Map("m").Counter("c").Add(ctx, 1))
	require.Equal(t, []string{"$16", ":1", ":0", ":1", "+hash", "-" + string(errWrongType)}, w.pipe("GET n", "PERSIST n", "EXISTS s", "INCR s", "TYPE m", "GET m"))
	it, err := s.db.Get(ctx, "n")
	require.NoError(t, err)
	require.Contains(t, w.do("SET k "+strings.ReplaceAll(strconv.QuoteToASCII(string(it.Value)), " ", `\x20`)), "encoding of a counter")
}

func TestEmptySetPassesOnNoExpiry(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	for _, line := range []string{"SADD k b", "INCR k"} {
		w.pipe("DEL k", "SADD k a", "EXPIRE k 9000")
		require.NoError(t, s.db.Set("k").Remove(t.Context(), "a"))
		require.Equal(t, []string{":-2", ":1", ":-1"}, w.pipe("TTL k", line, "TTL k"), line)
	}
}

func TestSetWinsOverAConcurrentRewrite(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	old, err := s.db.Put(t.Context(), "k", []byte("old"))
	require.NoError(t, err)
	w.do("SET k new")
	_, err = s.db.Put(t.Context(), "k", []byte("old"), kvstore.Replaces(old), kvstore.TTL(time.Hour))
	require.NoError(t, err)
	require.Equal(t, []string{"$new", ":-1", ":1", "$new"}, w.pipe("GET k", "TTL k", "EXPIRE k 9000", "GET k"))
}

func TestOldKeysSurviveRewriting(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, _ *Server, connect func() *wire) {
		connect().pipe("SET a 1", "SET b 1", "INCR c", "SET gone 1", "DEL gone")
		for _, count := range []string{"2", "3"} {
			time.Sleep(2 * time.Minute) // the horizon passes them
			replies := connect().pipe("EXPIRE a 9000", "INCR b", "EXPIRE c 9000", "MGET a b c")
			require.Equal(t, "*3 $1 $"+count+" $1", replies[3])
		}
	})
}

func TestPipelinesShareWritesButNotFailures(t *testing.T) {
	s := listen(t, openNode(t, kvstore.Options{MaxValueBytes: 500}), nil)
	w, large := dial(t, s.Addr()), strings.Repeat("x", 501)
	require.Equal(t, numbered(":%d", 1001)[1:], w.pipe(slices.Repeat([]string{"INCR n"}, 1000)...))
	require.Less(t, s.db.Metrics().Ballots, uint64(50))
	require.Regexp(t, `^:1,-ERR.*MaxValueBytes.*,:1$`, strings.Join(w.pipe("SADD s a", "SADD s "+large, "SADD s b"), ","))
	require.Regexp(t, `^\+OK,-ERR.*MaxValueBytes.*,\+OK$`, strings.Join(w.pipe("SET a 1", "SET a "+large, "SET b 1"), ","))
	require.Equal(t, "$1", w.do("GET a"))
	require.Regexp(t, "^-UNCERTAIN", w.do("MSET a 2 b "+large))
}

func TestWritesThatMayHaveHappenedAreNotRepeated(t *testing.T) {
	r := request{cmd: commandsByName["incr"], err: context.DeadlineExceeded}
	require.Regexp(t, "^UNCERTAIN", r.clientErrorReply())
	r.cmd = commandsByName["get"]
	require.Regexp(t, "^TRYAGAIN", r.clientErrorReply())
}

func TestSuccessesAreNotCountedAsFailures(t *testing.T) {
	s := single(t, nil)
	lines := []string{"SET k 5", "EXPIRE k 9000", "EXPIRE k 9000 NX", "PERSIST k", "PERSIST k", "EXPIRE none 9", "INCR k", "EXPIRE k -1",
		"SADD s a", "SREM s a", "SREM s a", "GET none", "MGET k none", "DEL k none"}
	for i, reply := range dial(t, s.Addr()).pipe(lines...) {
		require.NotRegexp(t, "^-", reply, lines[i])
	}
	_, err := s.db.Update(t.Context(), "k", func(kvstore.Item) ([]byte, error) { return nil, errUnchanged })
	require.ErrorIs(t, err, errUnchanged)
	require.Zero(t, s.db.Metrics().FailedWrites)
	require.Zero(t, s.db.Metrics().FailedGets)
}

func TestScanGoesOnAtAnotherServer(t *testing.T) {
	const n = kvstore.MaxBatch + 1
	s := single(t, nil)
	require.Equal(t, "+OK", dial(t, s.Addr()).do("MSET "+strings.Join(numbered("k%04d v", n), " ")))
	var found []string
	pages := 0
	for at := "0"; pages == 0 || at != "0"; pages++ {
		w := dial(t, listen(t, s.db, nil).Addr())
		words := strings.Fields(w.do("SCAN " + at))
		at, found = words[1][1:], append(found, words[3:]...)
		require.Equal(t, ":1", w.do("DEL "+found[len(found)-1][1:]))
	}
	slices.Sort(found)
	require.Equal(t, numbered("$k%04d", n), found)
	require.Equal(t, 6, pages)
}

func TestInfoEstimatesTheKeys(t *testing.T) {
	w := dial(t, single(t, nil).Addr())
	require.Regexp(t, `# Keyspace\r\nestimated_keys:\d+\r`, w.do("INFO keyspace"))
	w.do("SET k v")
	require.Contains(t, w.do("INFO keyspace"), "\ndb0:keys=1,expires=0,avg_ttl=0\r\n")
}

func TestDocsNameEveryCommand(t *testing.T) {
	docs, err := os.ReadFile("../../docs/redis.md")
	require.NoError(t, err)
	for name, c := range commandsByName {
		if !slices.ContainsFunc(unsupportedCommands, func(f unsupportedCommandList) bool {
			return slices.Contains(strings.Fields(f.names), strings.ToUpper(name))
		}) {
			require.Regexp(t, "`"+strings.ToUpper(c.name)+`\b`, string(docs))
		}
	}
}
