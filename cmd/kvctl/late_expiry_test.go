package main

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/gateway"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/test/nodetest/probe"
)

const latestExpiryText = "9999-12-31T23:59:59.999Z"

// listenForRedis returns the address of a new Redis port of db.
func listenForRedis(t *testing.T, db *kvstore.DB) string {
	addr, err := freeAddr()
	require.NoError(t, err)
	server, err := resp.Listen(addr, db, nil)
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return addr
}

func dialNode(t *testing.T, db *kvstore.DB) *client.Client {
	c, err := client.Dial(t.Context(), []string{db.Addr()}, nil)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func serveHTTP(h http.Handler, method, target string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, target, nil))
	return w
}

// requireLateExpiry checks that the key lasts for centuries, and that its expiry can be encoded as JSON.
func requireLateExpiry(t *testing.T, kv kvstore.KV, key string) {
	t.Helper()
	it, err := kv.Get(t.Context(), key)
	require.NoError(t, err, key)
	require.Greater(t, it.Expires.Year(), time.Now().Year()+280, key)
	_, err = json.Marshal(it.Expires)
	require.NoError(t, err, key)
}

func TestVeryLateTimesAreCapped(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	db := openNodeWith(t, kvstore.Options{})
	endOf9999 := time.Date(9999, 12, 31, 23, 59, 59, 0, time.FixedZone("EST", -5*3600))
	type store interface {
		kvstore.KV
		Counter(key string) kvstore.Counter
		Touch(ctx context.Context, key string, ttl time.Duration) error
	}
	for _, kv := range []store{db, dialNode(t, db)} {
		for _, option := range []kvstore.PutOption{kvstore.ExpiresAt(endOf9999), kvstore.ExpiresAt(time.Unix(1<<62, 0)),
			kvstore.ExpiresAt(time.Unix(math.MaxInt64, 0)), kvstore.TTL(math.MaxInt64)} {
			_, err := kv.Put(ctx, "put", []byte("1"), option)
			require.NoError(t, err)
			requireLateExpiry(t, kv, "put")
			require.NoError(t, kv.Counter("counter").Add(ctx, 1, option))
			requireLateExpiry(t, kv, "counter")
		}
		putValue(t, db, "touched", "1")
		require.NoError(t, kv.Touch(ctx, "touched", math.MaxInt64))
		requireLateExpiry(t, kv, "touched")
	}

	require.Equal(t, http.StatusNoContent, serveHTTP(gateway.Handler(db, nil), "PUT", "/kv/http?ttl=2562047h").Code)
	requireLateExpiry(t, db, "http")

	server := redis.NewClient(&redis.Options{Addr: listenForRedis(t, db)})
	defer server.Close()
	const lastSecond = int64(math.MaxInt64 / 1000)
	for _, command := range [][]any{
		{"expireat", "redis", lastSecond}, {"pexpireat", "redis", int64(math.MaxInt64)}, {"expire", "redis", lastSecond / 2},
		{"set", "redis", 1, "exat", lastSecond}, {"set", "redis", 1, "pxat", int64(math.MaxInt64)},
		{"setex", "redis", lastSecond / 2, 1}, {"getex", "redis", "exat", lastSecond},
	} {
		redisDo(t, server, "set", "redis", 1)
		redisDo(t, server, command...)
		requireLateExpiry(t, db, "redis")
	}
}

func TestStoredExpiryAfterTheYear9999IsReadable(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	db := openNodeWith(t, kvstore.Options{})
	c := dialNode(t, db)
	h := gateway.Handler(db, nil)
	server := redis.NewClient(&redis.Options{Addr: listenForRedis(t, db)})
	defer server.Close()
	for _, expires := range []time.Time{time.Date(10000, 1, 1, 5, 0, 0, 0, time.UTC), time.UnixMilli(math.MaxInt64)} {
		// A step stores its expiry as it is, as ExpiresAt did in earlier releases.
		value := func(kvstore.Item) ([]byte, error) { return []byte("site"), nil }
		node := probe.Writer(db)
		require.NoError(t, node.Step(ctx, "licence", &coord.Step{Expires: expires}, value, kvstore.Quorum))

		requireLateExpiry(t, db, "licence")
		requireLateExpiry(t, c, "licence")
		require.Equal(t, latestExpiryText, serveHTTP(h, "GET", "/kv/licence").Header().Get("Value-Expires"))
		require.Contains(t, serveHTTP(h, "GET", "/scan").Body.String(), latestExpiryText)
		require.Contains(t, serveHTTP(h, "GET", "/watch?prefix=licence&timeout=1s").Body.String(), latestExpiryText)
		require.EqualValues(t, 253402300799999, server.Do(ctx, "pexpiretime", "licence").Val())
		for _, args := range [][]string{{"get", "licence", "-o", "json"}, {"scan", "-o", "json"}, {"export"}} {
			require.Contains(t, runTransfer(t, db, 0, args...), latestExpiryText, args)
		}
		runTransfer(t, db, 0, "explain", "licence", "-o", "json")

		file := filepath.Join(t.TempDir(), "all.csv")
		runTransfer(t, db, 0, "export", file)
		require.Contains(t, runTransfer(t, db, 0, "import", file, "--strict"), "1 imported")
		requireLateExpiry(t, db, "licence")
	}
}
