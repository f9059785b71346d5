package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// canSkipRedis reports whether redis-server is missing outside CI. In CI, the tests that need it fail instead.
func canSkipRedis() bool {
	_, err := exec.LookPath("redis-server")
	return err != nil && os.Getenv("CI") == ""
}

// redisScriptCommand implements "redis NAME ARG...", which starts a server and sets $NAME to its address.
func redisScriptCommand(ts *testscript.TestScript, _ bool, args []string) {
	addr, err := launchRedisProgram("redis-server", ts.MkAbs("."), ts.Defer, args[1:])
	ts.Check(err)
	ts.Setenv(args[0], addr)
}

func startRedis(t *testing.T, args ...string) *redis.Client {
	if canSkipRedis() {
		t.Skip("redis-server is not installed")
	}
	return startRedisProgram(t, "redis-server", args)
}

func redisURL(c *redis.Client) string { return "redis://" + c.Options().Addr }

func redisDo(t *testing.T, c *redis.Client, args ...any) {
	t.Helper()
	require.NoError(t, c.Do(t.Context(), args...).Err())
}

// redisContents describes the keys of a server, with their TTLs in hours.
func redisContents(t *testing.T, c *redis.Client) map[string]string {
	ctx := t.Context()
	all := map[string]string{}
	for _, key := range c.Keys(ctx, "*").Val() {
		members := slices.Sorted(slices.Values(c.SMembers(ctx, key).Val()))
		all[key] = fmt.Sprintf("%q %q %q %v", c.Get(ctx, key).Val(), members, c.HGetAll(ctx, key).Val(),
			c.TTL(ctx, key).Val().Round(time.Hour))
	}
	return all
}

func listeningNode(t *testing.T, conflicts kvstore.Resolver) *kvstore.DB {
	db, err := kvstore.Open("", &kvstore.Options{Listen: anyPort, Conflicts: conflicts, Partitions: 16, MemoryBytes: 32 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	require.NoError(t, db.Ready(t.Context()))
	return db
}

// runTransfer runs kvctl against db, checks its exit code, and returns all its output.
func runTransfer(t *testing.T, db *kvstore.DB, code int, args ...string) string {
	t.Helper()
	cmd := exec.Command("kvctl", append(args, "--addr", db.Addr(), "--timeout", "1m")...)
	text, err := cmd.CombinedOutput()
	require.Equal(t, code, cmd.ProcessState.ExitCode(), "%v: %s", err, text)
	return string(text)
}

func TestRedisRoundTrip(t *testing.T) {
	t.Parallel()
	for _, conflicts := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		ctx := t.Context()
		from := startRedis(t)
		to := startRedis(t)
		db := listeningNode(t, conflicts)
		copyAndCompare := func() {
			runTransfer(t, db, 0, "import", redisURL(from))
			require.NotContains(t, runTransfer(t, db, 0, "export", redisURL(to)), "siblings")
			require.Equal(t, redisContents(t, from), redisContents(t, to))
		}
		redisDo(t, from, "mset", "\xff\x00\r\n", "\xfe", "empty", "", "n", 41, "padded", "007")
		redisDo(t, from, "set", "session", "ann", "ex", 3600)
		redisDo(t, from, "sadd", "tags", "a", "", "\xff\r\n")
		redisDo(t, from, "hset", "cart", "tea", 2, "none", 0, "note", "", "\xff", "1.50")
		redisDo(t, from, "hset", "larger than guessed", "f", strings.Repeat("x", 100<<10))
		redisDo(t, from, "expire", "cart", 7200)
		copyAndCompare()

		tea, err := db.Map("cart").Counter("tea").AddAndGet(ctx, 1)
		require.NoError(t, err)
		require.EqualValues(t, 3, tea)
		require.NoError(t, db.Set("tags").Add(ctx, "b"))

		redisDo(t, from, "incr", "n")
		redisDo(t, from, "persist", "session")
		redisDo(t, from, "persist", "cart")
		redisDo(t, from, "expire", "tags", 3600)
		redisDo(t, from, "srem", "tags", "a")
		redisDo(t, from, "hdel", "cart", "note")
		redisDo(t, from, "set", "larger than guessed", "now a string")
		redisDo(t, from, "del", "empty")
		redisDo(t, from, "sadd", "empty", "now a set")
		copyAndCompare()
	}
}

func TestRedisDryRunFindsAllRefusals(t *testing.T) {
	t.Parallel()
	from := startRedis(t)
	db := listeningNode(t, kvstore.LastWriterWins)
	largest := strings.Repeat("x", defaultLimits.ValueBytes)
	longest := largest[:defaultLimits.KeyBytes]
	redisDo(t, from, "mset", longest, largest, longest+"x", 1, "large", largest+"x", "", 1, "state", "\xf5crdt\x01")
	redisDo(t, from, "set", "millennium", 1, "ex", int64(1000*365*86400))
	redisDo(t, from, "hset", "large hash", "f", largest)
	redisDo(t, from, "hset", "larger hash", "f", largest, "g", largest, "h", largest)
	redisDo(t, from, "sadd", "long member", longest+"x")
	redisDo(t, from, "rpush", "\x1b[2J", 1)
	redisDo(t, from, "eval", "for i = 1, 2000 do redis.call('zadd', 'z' .. i, 1, 'a') end return 1", 0)
	for _, dryRun := range []string{"--dry-run", "--dry-run=false"} {
		text := runTransfer(t, db, exitRefused, "import", redisURL(from), dryRun)
		require.Regexp(t, `(?m)^2 (would be )?imported, 0 expired, 2008 refused`, text)
		require.Contains(t, text, "2000 refused: kvstore does not support the type sorted set")
		require.Contains(t, text, "3 refused: the value is too large")
		require.Contains(t, text, `list; for example "\x1b[2J"`)
		require.Less(t, len(text), 3000)
	}
	_, err := db.Get(t.Context(), "millennium")
	require.NoError(t, err)
}

func TestRedisExportOfAHiddenCounter(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	to := startRedis(t)
	db := listeningNode(t, kvstore.LastWriterWins)
	require.NoError(t, db.Map("session").Counter("seen").Add(ctx, 1))
	require.NoError(t, db.Map("session").Register("seen").Put(ctx, []byte("2")))
	require.Contains(t, runTransfer(t, db, 0, "export", redisURL(to)), `such as "session", have a counter and a register`)
	require.Equal(t, map[string]string{"seen": "2"}, to.HGetAll(ctx, "session").Val())
}

func TestRedisExportOfWhatRedisLacks(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	to := startRedis(t)
	db := listeningNode(t, kvstore.KeepSiblings)
	var b kvstore.Batch
	b.Put(kvstore.Group("g").Key("a"), []byte("1"))
	b.Put("siblings", []byte("older"))
	b.Put("siblings", []byte("newer"))
	require.NoError(t, errors.Join(db.Apply(ctx, &b), db.Counter("n").Add(ctx, -5), db.Map("m").Set("s").Add(ctx, "x")))
	held, err := lock.Acquire(ctx, db, "job", time.Hour)
	require.NoError(t, err)
	defer held.Release(ctx)

	text := runTransfer(t, db, exitRefused, "export", redisURL(to))
	for _, want := range []string{"2 exported, 2 refused", `"a" of group "g"`, `"m"`, "1 keys of locks", "1 keys have concurrent"} {
		require.Contains(t, text, want)
	}
	require.Equal(t, []any{"newer", "-5", nil}, to.MGet(ctx, "siblings", "n", "job").Val())
}

func TestRedisKeysChangeDuringImport(t *testing.T) {
	t.Parallel()
	from := startRedis(t)
	db := listeningNode(t, kvstore.LastWriterWins)
	// Each run of the script deletes one of 20 keys, or gives it another type.
	const script = `local n = tonumber(ARGV[1])
		local key = 'k' .. n % 20
		local command = ({{'set', key, 1}, {'sadd', key, 1}, {'hset', key, 1, 1}})[math.floor(n / 20) % 4]
		redis.call('del', key)
		if command then redis.call(unpack(command)) redis.call('expire', key, 3600) end`
	var writer sync.WaitGroup
	defer writer.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	writer.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			from.Eval(ctx, script, nil, n)
		}
	})
	for range 10 {
		runTransfer(t, db, 0, "import", redisURL(from))
		for it, err := range db.Scan(ctx) {
			require.NoError(t, err)
			require.Contains(t, []string{"1", `["1"]`, `{"counter:1":1}`}, displayValue(it))
			require.False(t, it.Expires.IsZero())
		}
	}
}

func TestRedisCluster(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	var nodes []*redis.Client
	for i := range 2 {
		bus, err := freeAddr()
		require.NoError(t, err)
		node := startRedis(t, "--cluster-enabled", "yes", "--cluster-port", bus)
		nodes = append(nodes, node)
		redisDo(t, node, "cluster", "addslotsrange", i*8192, i*8192+8191)
		host, port, _ := net.SplitHostPort(node.Options().Addr)
		redisDo(t, nodes[0], "cluster", "meet", host, port, strings.TrimPrefix(bus, host+":"))
	}
	for _, node := range nodes {
		isUp := func() bool { return strings.Contains(node.ClusterInfo(ctx).Val(), "cluster_state:ok") }
		require.Eventually(t, isUp, patience, 50*time.Millisecond)
	}
	// The slot of the key "b" is on its way to the second node, so its commands are redirected.
	slot := nodes[0].ClusterKeySlot(ctx, "b").Val()
	redisDo(t, nodes[1], "cluster", "setslot", slot, "importing", nodes[0].ClusterMyID(ctx).Val())
	redisDo(t, nodes[0], "cluster", "setslot", slot, "migrating", nodes[1].ClusterMyID(ctx).Val())

	from := listeningNode(t, kvstore.LastWriterWins)
	for _, key := range strings.Split("abcdefgh", "") {
		require.NoError(t, errors.Join(from.Set(key).Add(ctx, key), from.Counter("n"+key).Add(ctx, 7),
			from.Map("m"+key).Counter(key).Add(ctx, 1, kvstore.TTL(time.Hour))))
	}
	runTransfer(t, from, 0, "export", redisURL(nodes[0]))
	to := listeningNode(t, kvstore.LastWriterWins)
	require.Contains(t, runTransfer(t, to, 0, "import", redisURL(nodes[1])), "24 imported")
	require.Contains(t, runTransfer(t, from, 0, "export", redisURL(nodes[1]), "--verify"), "24 equal, 0 different")
	require.Equal(t, runTransfer(t, from, 0, "scan"), runTransfer(t, to, 0, "scan"))
}

func TestRefusalsOfAFileAreSummarized(t *testing.T) {
	var lines strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&lines, `{"key":"k%d","value":1,"ttl":"soon%[1]d"}`+"\n", i)
	}
	file := filepath.Join(t.TempDir(), "a.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(lines.String()+"oops\n"), 0o600))
	text := runTransfer(t, listeningNode(t, kvstore.LastWriterWins), exitRefused, "import", file)
	require.Equal(t, maxExamples+1, strings.Count(text, "is not a TTL"))
	require.Regexp(t, `1000 refused: .*"k4"\n`, text)
	require.Contains(t, text, "line 1001: not JSON")
}
