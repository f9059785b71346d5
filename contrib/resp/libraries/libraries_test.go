package libraries

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alexedwards/scs/redisstore"
	"github.com/alexedwards/scs/v2"
	"github.com/bsm/redislock"
	"github.com/go-redis/redis_rate/v10"
	redigo "github.com/gomodule/redigo/redis"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLibraries(t *testing.T) {
	members := startCluster(t)
	t.Run("redislock", func(t *testing.T) { useRedislock(t, members) })
	t.Run("redis_rate", func(t *testing.T) { useRedisRate(t, members) })
	t.Run("scs", func(t *testing.T) { useSessions(t, members) })
	t.Run("rueidis", func(t *testing.T) { useRueidis(t, members) })
	t.Run("npm", func(t *testing.T) { run(t, members, "node", "--test-reporter=spec", "libraries.test.js") })
	t.Run("Debian's Python", func(t *testing.T) { run(t, members, "/usr/bin/python3", "libraries_test.py", "-v") })
	t.Run("a lock outlives its server", func(t *testing.T) { killServerOfLock(t, members) })
}

func run(t *testing.T, members []member, program string, args ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), long)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "MEMBERS="+members[0].addr+" "+members[1].addr+" "+members[2].addr)
	out, err := cmd.CombinedOutput()
	t.Logf("\n%s", out)
	require.NoError(t, err)
}

// atEach calls do n times through each member, all at once.
func atEach(members []member, n int, do func(member)) {
	var all sync.WaitGroup
	for _, m := range members {
		for range n {
			all.Go(func() { do(m) })
		}
	}
	all.Wait()
}

func useRedislock(t *testing.T, members []member) {
	ctx := t.Context()
	var winners atomic.Int32
	var lock *redislock.Lock
	atEach(members, 5, func(m member) {
		l, err := redislock.Obtain(ctx, m.client, "go:lock", time.Hour, nil)
		if err != nil {
			assert.ErrorIs(t, err, redislock.ErrNotObtained)
		} else if winners.Add(1) == 1 {
			lock = l
		}
	})
	require.EqualValues(t, 1, winners.Load())
	require.NoError(t, lock.Refresh(ctx, 3*time.Hour, nil))
	left, err := lock.TTL(ctx)
	require.NoError(t, err)
	require.Greater(t, left, 2*time.Hour)
	require.NoError(t, lock.Release(ctx))
	require.ErrorIs(t, lock.Release(ctx), redislock.ErrLockNotHeld)
}

func useRedisRate(t *testing.T, members []member) {
	var allowed atomic.Int64
	atEach(members, 10, func(m member) {
		result, err := redis_rate.NewLimiter(m.client).Allow(t.Context(), "go", redis_rate.PerHour(10))
		if assert.NoError(t, err) {
			allowed.Add(int64(result.Allowed))
		}
	})
	require.EqualValues(t, 10, allowed.Load())
	limiter := redis_rate.NewLimiter(members[0].client)
	require.NoError(t, limiter.Reset(t.Context(), "go"))
	result, err := limiter.AllowAtMost(t.Context(), "go", redis_rate.PerHour(10), 4)
	require.NoError(t, err)
	require.Equal(t, 4, result.Allowed)
}

func useSessions(t *testing.T, members []member) {
	var cookies []*http.Cookie
	visit := func(m member, path string) string {
		pool := &redigo.Pool{Dial: func() (redigo.Conn, error) { return redigo.Dial("tcp", m.addr) }}
		defer pool.Close()
		sessions := scs.New()
		sessions.Store = redisstore.New(pool)
		request, reply := httptest.NewRequest("GET", path, nil), httptest.NewRecorder()
		for _, c := range cookies {
			request.AddCookie(c)
		}
		sessions.LoadAndSave(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if path == "/logout" {
				require.NoError(t, sessions.Destroy(r.Context()))
				return
			}
			visits := sessions.GetInt(r.Context(), "visits") + 1
			sessions.Put(r.Context(), "visits", visits)
			io.WriteString(w, strconv.Itoa(visits))
		})).ServeHTTP(reply, request)
		if cookies == nil {
			cookies = reply.Result().Cookies()
		}
		return reply.Body.String()
	}
	for i, m := range members {
		require.Equal(t, strconv.Itoa(i+1), visit(m, "/"))
	}
	require.Greater(t, members[0].client.TTL(t.Context(), "scs:session:"+cookies[0].Value).Val(), time.Hour)
	visit(members[0], "/logout")
	require.Equal(t, "1", visit(members[1], "/"))
}

func killServerOfLock(t *testing.T, members []member) {
	ctx := t.Context()
	lock, err := redislock.Obtain(ctx, members[0].client, "go:held", time.Hour, nil)
	require.NoError(t, err)
	members[0].Kill()
	for _, m := range members[1:] {
		_, err := redislock.Obtain(ctx, m.client, "go:held", time.Hour, nil)
		require.ErrorIs(t, err, redislock.ErrNotObtained)
	}
	// Its holder goes on through another member.
	lock, err = redislock.Obtain(ctx, members[1].client, "go:held", time.Hour, &redislock.Options{Token: lock.Token()})
	require.NoError(t, err)
	require.NoError(t, lock.Release(ctx))
	_, err = redislock.Obtain(ctx, members[2].client, "go:held", time.Hour, nil)
	require.NoError(t, err)
}
