package resp

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestRealClients(t *testing.T) {
	const password = "secret"
	servers := startCluster(t, 3, &Options{Password: password})
	for _, s := range servers {
		pin(t, s, 3)
	}
	addr := servers[0].Addr()
	_, port, _ := net.SplitHostPort(addr)

	t.Run("redis-cli", func(t *testing.T) {
		need(t, "redis-cli", "--version")
		cli := func(input string, args ...string) string {
			return runProgram(t, input, "redis-cli", append([]string{"-p", port, "-a", password, "--no-auth-warning"}, args...)...)
		}
		require.Equal(t, "OK\n6\n", cli("SET cli 5\nINCR cli\n"))
		require.Equal(t, "6\n", cli("", "-c", "-3", "GET", "cli"))
		require.Contains(t, cli(string(encode(numbered("SET cli:%d v", 100)...))+"SET cli 'a b'\n", "--pipe"), "errors: 0, replies: 101")
		require.ElementsMatch(t, numbered("cli:%d", 100), strings.Fields(cli("", "--scan", "--pattern", "cli:*")))
		require.Regexp(t, "(?s)in 3 masters.*All nodes agree.*All 16384 slots covered", cli("", "--cluster", "check", addr))
	})
	t.Run("redis-benchmark", func(t *testing.T) {
		need(t, "redis-benchmark", "--version")
		for _, mode := range []string{"", "--cluster", "-P 16"} {
			out := runProgram(t, "", "redis-benchmark", strings.Fields("-q -n 800 -t set,get,incr,sadd,mset -p "+port+" -a "+password+" "+mode)...)
			require.Equal(t, 5, strings.Count(out, "requests per second"), out)
			require.NotRegexp(t, "(?i)error|warn", out)
		}
	})
	t.Run("redis-py", func(t *testing.T) {
		need(t, "/usr/bin/python3", "-c", "import redis")
		runProgram(t, "", "/usr/bin/python3", "testdata/client.py", port, password)
	})
	t.Run("go-redis", func(t *testing.T) {
		for _, protocol := range []int{0, 2} {
			useGoRedis(t, redis.NewClient(&redis.Options{Addr: addr, Password: password, Protocol: protocol, ReadTimeout: long}))
			useGoRedis(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{addr}, Password: password, Protocol: protocol, ReadTimeout: long, ReadOnly: protocol == 2}))
		}
	})
}

func useGoRedis(t *testing.T, c redis.UniversalClient) {
	defer c.Close()
	ctx := t.Context()
	must := func(v any, err error) any {
		t.Helper()
		require.NoError(t, err)
		return v
	}
	must(c.Set(ctx, "go:n", 5, time.Hour).Result())
	require.EqualValues(t, 7, must(c.IncrBy(ctx, "go:n", 2).Result()))
	require.Positive(t, must(c.TTL(ctx, "go:n").Result()))
	must(c.MSet(ctx, "go:a", 1, "go:b", 2).Result())
	require.Equal(t, []any{"1", nil, "2"}, must(c.MGet(ctx, "go:a", "go:none", "go:b").Result()))
	must(c.SAdd(ctx, "go:s", "a").Result())
	require.Equal(t, []string{"a"}, must(c.SMembers(ctx, "go:s").Result()))
	require.Len(t, must(c.ClusterShards(ctx).Result()), 3)
	require.Contains(t, must(c.Command(ctx).Result()), "get")
	require.Equal(t, false, must(c.SetNX(ctx, "go:n", 1, time.Hour).Result()))
	require.NoError(t, c.Watch(ctx, func(tx *redis.Tx) error {
		n := must(tx.Get(ctx, "go:n").Int()).(int)
		_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Set(ctx, "go:n", 2*n, 0).Err() })
		return err
	}, "go:n"))
	require.EqualValues(t, 15, must(redis.NewScript("return redis.call('incr', KEYS[1])").Run(ctx, c, []string{"go:n"}).Result()))
	_, err := c.TxPipelined(ctx, func(p redis.Pipeliner) error {
		p.Set(ctx, "go:none", 1, 0)
		return p.Del(ctx, "go:n").Err()
	})
	require.ErrorContains(t, err, "slot")
	require.ErrorIs(t, c.Get(ctx, "go:none").Err(), redis.Nil)
}
