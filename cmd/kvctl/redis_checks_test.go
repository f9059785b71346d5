package main

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/lock"
)

func forRedisAndValkey(t *testing.T, test func(t *testing.T, server *redis.Client, db *kvstore.DB)) {
	t.Parallel()
	t.Run("redis", func(t *testing.T) { test(t, startRedis(t), listeningNode(t, kvstore.LastWriterWins)) })
	t.Run("valkey", func(t *testing.T) { test(t, startValkey(t), listeningNode(t, kvstore.LastWriterWins)) })
}

func TestRedisImportWarnsOfRisks(t *testing.T) {
	forRedisAndValkey(t, func(t *testing.T, from *redis.Client, db *kvstore.DB) {
		url := redisURL(from)
		redisDo(t, from, "hset", "a", "f", 1)
		runTransfer(t, db, 0, "import", url, "--dry-run")
		require.NotRegexp(t, "warning|not checked", runTransfer(t, db, 0, "import", url))
		require.Contains(t, runTransfer(t, db, 0, "import", url), `kvstore already has keys, such as "a"`)
		require.Contains(t, runTransfer(t, db, 0, "export", url, "--dry-run"), `Redis already has keys, such as "a"`)
		text := runTransfer(t, db, 0, "import", url, "--prefix", "a*")
		require.Contains(t, text, "not a pattern")
		require.NotContains(t, text, "warning")

		redisDo(t, from, "rename", "a", "b")
		redisDo(t, from, "eval", "for i = 1, 1001 do redis.call('hset', 'big', i, i) end return 1", 0)
		redisDo(t, from, "config", "set", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
		text = runTransfer(t, db, 0, "import", url, "--dry-run", "--ttl", "1h")
		for _, want := range []string{": RENAME (1);", "only one key", `such as "big"`, "allkeys-lru", "limit it with --prefix"} {
			require.Contains(t, text, want)
		}

		redisDo(t, from, "acl", "setuser", "ann", "on", ">hush", "~*", "+@all", "-info")
		url = "redis://ann:hush@" + from.Options().Addr
		text = runTransfer(t, db, 0, "import", url, "--dry-run")
		require.Regexp(t, "(?s)not checked: [^\n]*replica.*not checked: [^\n]*commands", text)
		require.NotContains(t, text, "hush")
		require.Contains(t, runLastLine(t, text, "KVSTORE_REDIS_PASSWORD=hush"), "2 imported")
		require.Contains(t, runTransfer(t, db, 0, "export", url), "not checked: whether Redis evicts")
	})
}

func TestRedisEvictionFailsAnExport(t *testing.T) {
	forRedisAndValkey(t, func(t *testing.T, to *redis.Client, db *kvstore.DB) {
		for i := range 400 {
			_, err := db.Put(t.Context(), fmt.Sprint(i), make([]byte, 10<<10))
			require.NoError(t, err)
		}
		redisDo(t, to, "config", "set", "maxmemory", "4mb", "maxmemory-policy", "allkeys-lru")
		require.Contains(t, runTransfer(t, db, 0, "export", redisURL(to), "--dry-run"), "noeviction")
		require.Contains(t, runTransfer(t, db, exitDamaged, "export", redisURL(to)), "has evicted")
		redisDo(t, to, "config", "set", "maxmemory", "1gb")
		runTransfer(t, db, 0, "export", redisURL(to))
		require.Contains(t, runTransfer(t, db, 0, "export", redisURL(to), "--verify"), "400 equal, 0 different")
	})
}

func TestRedisExportToAFullCache(t *testing.T) {
	forRedisAndValkey(t, func(t *testing.T, to *redis.Client, db *kvstore.DB) {
		value := make([]byte, 10<<10)
		for i := range 100 {
			_, err := db.Put(t.Context(), fmt.Sprint("price:", i), value)
			require.NoError(t, err)
		}
		redisDo(t, to, "config", "set", "maxmemory", "6mb", "maxmemory-policy", "volatile-lru")
		fillCache := func() {
			redisDo(t, to, "flushall")
			for i := range 600 {
				redisDo(t, to, "setex", fmt.Sprint("page:", i), 3600, value)
			}
		}
		fillCache()
		require.Contains(t, runTransfer(t, db, exitDamaged, "export", redisURL(to)), "--allow-evictions")
		fillCache()
		require.Contains(t, runTransfer(t, db, 0, "export", redisURL(to), "--allow-evictions"), "warning: Redis evicts")
		require.Len(t, to.Keys(t.Context(), "price:*").Val(), 100)
	})
}

func TestRedisExportDoesNotCheckEvictionsAfterEachBatch(t *testing.T) {
	const batches = 30
	forRedisAndValkey(t, func(t *testing.T, to *redis.Client, db *kvstore.DB) {
		for i := range batches {
			_, err := db.Put(t.Context(), fmt.Sprint(i), make([]byte, batchBytes))
			require.NoError(t, err)
		}
		redisDo(t, to, "config", "resetstat")
		began := time.Now()
		runTransfer(t, db, 0, "export", redisURL(to))
		intervals := int(time.Since(began) / evictionCheckInterval)
		_, stats, _ := strings.Cut(to.Info(t.Context(), "commandstats").Val(), "cmdstat_info:calls=")
		var calls int
		_, err := fmt.Sscanf(stats, "%d", &calls)
		require.NoError(t, err)
		require.Less(t, calls-intervals, batches/2)
	})
}

func TestRedisImportFromAReplica(t *testing.T) {
	forRedisAndValkey(t, func(t *testing.T, replica *redis.Client, db *kvstore.DB) {
		awaitLink := func(state string) {
			hasState := func() bool { return strings.Contains(replica.Info(t.Context()).Val(), "master_link_status:"+state) }
			require.Eventually(t, hasState, patience, 20*time.Millisecond)
		}
		primary := startRedis(t, "--repl-diskless-sync-delay", "0")
		host, port, _ := net.SplitHostPort(primary.Options().Addr)
		redisDo(t, replica, "replicaof", host, port)
		awaitLink("up")
		require.Contains(t, runTransfer(t, db, 0, "import", redisURL(replica)), "warning: the server is a replica")
		require.Contains(t, runTransfer(t, db, 0, "export", redisURL(replica), "--dry-run"), "export to its primary")
		redisDo(t, primary, "config", "set", "requirepass", "changed")
		redisDo(t, primary, "client", "kill", "type", "replica")
		awaitLink("down")
		for _, flag := range []string{"--dry-run=false", "--dry-run", "--verify"} {
			require.Contains(t, runTransfer(t, db, exitRetry, "import", redisURL(replica), flag), "REPLICAOF NO ONE")
			require.Contains(t, runTransfer(t, db, exitRetry, "import", redisURL(replica), flag), "--allow-stale-replica")
			require.Contains(t, runTransfer(t, db, 0, "import", redisURL(replica), flag, "--allow-stale-replica"), "is a replica")
		}
		redisDo(t, replica, "replicaof", "no", "one")
		runTransfer(t, db, 0, "import", redisURL(replica))
	})
}

func TestRedisHashesWithExpiringFields(t *testing.T) {
	t.Parallel()
	from := startValkey(t)
	url := redisURL(from)
	db := listeningNode(t, kvstore.LastWriterWins)
	for _, key := range []string{"cart", "logins", "short-lived"} {
		redisDo(t, from, "hset", key, "a", 1, "b", 2)
	}
	redisDo(t, from, "hexpire", "logins", 3600, "fields", 1, "b")
	redisDo(t, from, "hexpire", "short-lived", 7200, "fields", 1, "b")
	redisDo(t, from, "expire", "short-lived", 3600)
	for _, rule := range []string{"-info", "+info"} {
		redisDo(t, from, "acl", "setuser", "default", rule)
		require.Regexp(t, `1 refused: the hash has fields .* "logins"`, runTransfer(t, db, exitRefused, "import", url))
	}
	_, err := db.Get(t.Context(), "logins")
	require.ErrorIs(t, err, kvstore.ErrNotFound)
	require.NotContains(t, runTransfer(t, db, 0, "import", url, "--prefix", "cart"), "field")
	runTransfer(t, db, 0, "import", url, "--drop-field-expiry")
	runTransfer(t, db, 0, "import", url, "--drop-field-expiry", "--verify")
	require.Contains(t, runTransfer(t, db, exitDamaged, "import", url, "--verify"), `expiry; for example "logins"`)

	redisDo(t, from, "acl", "setuser", "default", "-hpttl")
	for _, rule := range []string{"+info", "-info"} {
		redisDo(t, from, "acl", "setuser", "default", rule)
		require.Contains(t, runTransfer(t, db, exitRefused, "import", url), "3 refused: the server forbids HPTTL")
		require.Contains(t, runTransfer(t, db, exitDamaged, "import", url, "--verify"), "3 not compared")
		runTransfer(t, db, 0, "import", url, "--drop-field-expiry")
		require.Contains(t, runTransfer(t, db, 0, "export", url, "--verify"), "not checked: whether fields")
	}
}

func TestRedisWithRenamedHPTTL(t *testing.T) {
	t.Parallel()
	from := startValkey(t, "--rename-command", "hpttl", "hidden")
	db := listeningNode(t, kvstore.LastWriterWins)
	redisDo(t, from, "hset", "logins", "a", 1)
	runTransfer(t, db, 0, "import", redisURL(from))
	redisDo(t, from, "hexpire", "logins", 3600, "fields", 1, "a")
	require.Contains(t, runTransfer(t, db, exitRefused, "import", redisURL(from)), "forbids HPTTL")
}

func TestHashesOfAnotherClusterAreImported(t *testing.T) {
	t.Parallel()
	server, err := resp.Listen(anyPort, listeningNode(t, kvstore.LastWriterWins), nil)
	require.NoError(t, err)
	defer server.Close()
	from := redis.NewClient(&redis.Options{Addr: server.Addr(), ReadTimeout: patience})
	defer from.Close()
	redisDo(t, from, "hset", "cart", "a", 1)
	require.Contains(t, runTransfer(t, listeningNode(t, kvstore.LastWriterWins), 0, "import", redisURL(from)), "1 imported")
}

func TestRedisVerify(t *testing.T) {
	forRedisAndValkey(t, func(t *testing.T, server *redis.Client, db *kvstore.DB) {
		ctx := t.Context()
		url := redisURL(server)
		run := func(commands string) {
			for command := range strings.SplitSeq(commands, ";") {
				var args []any
				for word := range strings.FieldsSeq(command) {
					args = append(args, word)
				}
				redisDo(t, server, args...)
			}
		}
		run("mset n 1 gone 1 v1 1 t1 1 t2 1 e1 1 \xff 1; sadd s b; sadd v2 a; hset h f 1 g x; hset v3 f 1;" +
			"setex e2 3600 1; setex e3 3600 1; setex millennium 31536000000 1")
		runTransfer(t, db, 0, "import", url, "--ttl", "1h")
		runTransfer(t, db, 0, "import", url, "--ttl", "1h", "--verify")
		runTransfer(t, db, 0, "import", url)

		// The same changes on both sides give equal contents in other encodings.
		run("incr n; sadd s a; hincrby h f 1")
		require.NoError(t, errors.Join(db.Counter("n").Add(ctx, 1), db.Set("s").Add(ctx, "a"), db.Map("h").Counter("f").Add(ctx, 1)))
		held, err := lock.Acquire(ctx, db, "job", time.Hour)
		require.NoError(t, err)
		defer held.Release(ctx)
		require.Contains(t, runTransfer(t, db, 0, "export", url, "--verify"), "14 equal, 0 different")

		run("del gone t1 t2; sadd t1 1; rpush t2 1; set v1 01; sadd v2 b; hset v3 f 2; expire e1 3600; persist e2; expire e3 7200;" +
			"set new 1; rpush list 1; set " + strings.Repeat("k", 70_000) + " 1; set " + strings.Repeat("k", 5000) + " 1")
		redisDo(t, server, "set", "", 1)
		inRedis := redisContents(t, server)
		inKVStore := runTransfer(t, db, 0, "scan", "-o", "json")
		for _, command := range []string{"import", "export"} {
			require.Regexp(t, `5 only in Redis; .*"new".*
1 only in kvstore; for example "gone"
2 with a different type; for example "t.", "t."
3 with a different value; for example "v.", "v.", "v."
3 with a different expiry; for example "e.", "e.", "e."
5 equal, 14 different`, runTransfer(t, db, exitDamaged, command, url, "--verify"))
			require.Contains(t, runTransfer(t, db, 0, command, url, "--verify", "--prefix", "h", "-o", "json"), `"equal":1`)
		}
		require.Equal(t, inRedis, redisContents(t, server))
		require.Equal(t, inKVStore, runTransfer(t, db, 0, "scan", "-o", "json"))
	})
}

func TestRedisVerifyComparesWhatRedisCanShow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	server := startRedis(t)
	url := redisURL(server)
	db := listeningNode(t, kvstore.LastWriterWins)
	require.NoError(t, db.Set("emptied").Add(ctx, "a", kvstore.TTL(time.Hour)))
	require.NoError(t, db.Set("emptied").Remove(ctx, "a"))
	require.NoError(t, db.Map("hiding").Register("f").Put(ctx, []byte("text")))
	require.NoError(t, db.Map("hiding").Counter("f").Add(ctx, 1))
	require.Regexp(t, "(?s)only the register.*2 exported", runTransfer(t, db, 0, "export", url))
	for _, command := range []string{"import", "export"} {
		require.Contains(t, runTransfer(t, db, 0, command, url, "--verify"), "1 equal, 0 different")
	}
	require.Regexp(t, "(?s)database 0 are left out.*nothing was compared",
		runTransfer(t, db, 0, "import", url+"/1", "--verify", "--prefix", "typo"))
	redisDo(t, server, "sadd", "emptied", "a")
	redisDo(t, server, "hset", "hiding", "f", 1)
	require.Contains(t, runTransfer(t, db, exitDamaged, "export", url, "--verify"), "2 with a different value")
}

func TestSupportedRedisCommandsAreThoseOfTheServer(t *testing.T) {
	addr, err := freeAddr()
	require.NoError(t, err)
	server, err := resp.Listen(addr, listeningNode(t, kvstore.LastWriterWins), nil)
	require.NoError(t, err)
	defer server.Close()
	s := &surface{t: t, names: map[string]bool{}}
	s.redis(addr)
	// A surface collects only names of letters.
	served := []string{"eval_ro", "evalsha_ro"}
	for name := range s.names {
		served = append(served, strings.TrimPrefix(name, "redis "))
	}
	require.ElementsMatch(t, served, rediscopy.SupportedCommands)
}
