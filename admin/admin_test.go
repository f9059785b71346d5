package admin

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/release"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var ctx = context.Background()

func open(t testing.TB, o *kvstore.Options) *kvstore.DB {
	db, err := kvstore.Open("", o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func get(h http.Handler, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w
}

func TestRoutes(t *testing.T) {
	db, draining := open(t, &kvstore.Options{NodeID: "a"}), false
	h := Handler(db, &Options{Token: "secret", Draining: func() bool { return draining }})
	for path, status := range map[string]int{"/livez": 200, "/readyz": 200, "/status": 401, "/metrics": 401, "/": 404} {
		require.Equal(t, status, get(h, path).Code, path)
	}
	draining = true
	require.Contains(t, get(h, "/readyz").Body.String(), "ask with credentials")

	h = Handler(db, nil)
	var s kvstore.Status
	require.NoError(t, json.Unmarshal(get(h, "/status").Body.Bytes(), &s))
	require.Equal(t, "a", s.Members[0].ID)
	require.Contains(t, get(h, "/metrics").Body.String(), `,version="`+release.Version+`"} 1`)
	require.NoError(t, db.Close())
	for path, status := range map[string]int{"/livez": 200, "/readyz": 503, "/status": 503, "/metrics": 200} {
		require.Equal(t, status, get(h, path).Code, path)
	}
}

// probed is a cluster in virtual time.
type probed struct{ *kvtest.Cluster }

func withProbes(t *testing.T, o kvtest.Options, scenario func(probed)) {
	kvtest.Seeds(t, 1, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, &o, func(c *kvtest.Cluster) {
			c.Settle()
			for _, n := range c.Running() {
				probed{c}.await(n.Index, "^ok")
			}
			scenario(probed{c})
		})
	})
}

func (c probed) get(node int, path string) string {
	began := c.Now()
	w := get(Handler(c.Node(node).DB(), nil), path)
	require.Less(c.T, c.Now()-began, time.Second, path)
	return w.Body.String()
}

// await waits until /readyz matches.
func (c probed) await(node int, pattern string) {
	c.T.Helper()
	for began, want := c.Now(), regexp.MustCompile(pattern); ; time.Sleep(10 * time.Millisecond) {
		got := c.get(node, "/readyz")
		if want.MatchString(got) {
			return
		}
		require.Less(c.T, c.Now()-began, 2*time.Minute, got)
	}
}

// fill writes n keys through node 0.
func (c probed) fill(n int) {
	for i := range n {
		_, err := c.Node(0).DB().Put(ctx, fmt.Sprint(i), make([]byte, 1000))
		require.NoError(c.T, err)
	}
}

func TestReadyDespiteAnotherMember(t *testing.T) {
	withProbes(t, kvtest.Options{}, func(c probed) {
		for _, fault := range []func(){func() { c.Freeze(2, 15*time.Second) }, func() { c.Crash(2) }} {
			fault()
			for range 20 {
				c.fill(2)
				require.Equal(c.T, "ok\n", c.get(0, "/readyz"))
				require.Contains(c.T, c.get(1, "/metrics"), "\nkvstore_ready 1\n")
				time.Sleep(time.Second)
			}
		}
		require.Contains(c.T, c.get(0, "/metrics"), `kvstore_members{state="dead"} 1`)
		c.Partition([]int{0})
		c.await(0, "reaches only 1 of the 3")
		c.Heal()
		c.await(0, "^ok")
	})
}

func TestDiskHangsWithoutCalls(t *testing.T) {
	for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncNever} {
		withProbes(t, kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { o.Sync = policy }}, func(c probed) {
			c.SlowDisk(0, 3*time.Second)
			for range 100 {
				time.Sleep(100 * time.Millisecond)
				require.Contains(c.T, c.get(0, "/readyz"), "check the disk")
			}
			require.Contains(c.T, c.get(0, "/metrics"), "\nkvstore_ready 0\n")
			c.SlowDisk(0, 0)
			c.await(0, "^ok")

			syncs := c.Node(0).DB().Metrics().Engine.Syncs
			for range 100 {
				c.get(0, "/readyz")
			}
			require.LessOrEqual(c.T, c.Node(0).DB().Metrics().Engine.Syncs, syncs+1)
		})
	}
}

func TestFullDisk(t *testing.T) {
	withProbes(t, kvtest.Options{Nodes: 1}, func(c probed) {
		n := c.Node(0)
		n.Disk().SetCapacity(n.Disk().Used())
		var err error
		for i := 0; err == nil; i++ {
			value := make([]byte, 32<<10)
			rand.Read(value)
			_, err = n.DB().Put(ctx, fmt.Sprint(i), value)
		}
		require.ErrorIs(c.T, err, kvstore.ErrNoSpace)
		for range 20 {
			require.Contains(c.T, c.get(0, "/readyz"), "takes no writes")
			time.Sleep(time.Second)
		}
		n.Disk().SetCapacity(1 << 30)
		c.await(0, "^ok") // with no write: a load balancer sends none
	})
}

func TestReadyOnlyWithItsData(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, hintBytes := range map[string]int64{"hints": 0, "marks": 1, "lost disk": 0} {
		t.Run(name, func(t *testing.T) {
			withProbes(t, kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.HintBytes = hintBytes }}, func(c probed) {
				if name == "lost disk" {
					c.fill(100)
					c.Stop(2)
					c.LoseDisk(2)
				} else {
					c.Stop(2)
					c.fill(100)
				}
				c.Restart(2)
				c.await(2, "^ok")
				c.Partition([]int{2})
				for i := range 100 {
					_, err := c.Node(2).DB().Get(ctx, fmt.Sprint(i), kvstore.One)
					require.NoError(c.T, err)
				}
			})
		})
	}
}

func TestJoinAndLeave(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withProbes(t, kvtest.Options{Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 20_000 }}, func(c probed) {
		c.fill(200)
		c.Restart(3)
		c.await(3, "joining")
		c.await(3, "^ok")
		require.Contains(c.T, c.get(3, "/metrics"), "\nkvstore_lacking_partitions 0\n")

		left := make(chan error, 1)
		go func() { left <- c.Node(3).DB().Leave(ctx) }()
		for c.await(3, "leaving"); len(left) == 0; time.Sleep(100 * time.Millisecond) {
			require.Equal(c.T, "ok\n", c.get(0, "/readyz"))
		}
		require.NoError(c.T, <-left)
		require.Contains(c.T, c.get(3, "/readyz"), "not ready")
	})
}

func TestLossDoesNotTurnAllAway(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withProbes(t, kvtest.Options{Loss: 0.05}, func(c probed) {
		none := 0
		for i := range 40 {
			for j := range 30 {
				go func() {
					short, cancel := context.WithTimeout(ctx, time.Second)
					defer cancel()
					_, _ = c.Node(j%3).DB().Put(short, fmt.Sprint(i, j), nil)
				}()
			}
			time.Sleep(200 * time.Millisecond)
			if c.get(0, "/readyz") != "ok\n" && c.get(1, "/readyz") != "ok\n" && c.get(2, "/readyz") != "ok\n" {
				none++
			}
		}
		require.Less(c.T, none, 4, "rounds without a ready node; the probes are not simultaneous")
	})
}

func TestStatusDoesNotWaitForGossip(t *testing.T) {
	withProbes(t, kvtest.Options{}, func(c probed) {
		status := func() (s kvstore.Status) {
			require.NoError(c.T, json.Unmarshal([]byte(c.get(0, "/status")), &s))
			return s
		}
		require.NotRegexp(c.T, "silent|quorum", status().String())
		c.Crash(2)
		require.Zero(c.T, status().NoQuorum)
		require.Contains(c.T, status().String(), "one more member")
		c.Freeze(1, 10*time.Second)
		s := status()
		require.Regexp(c.T, "(?s)have no quorum.* alive .* silent .* silent ", s.String())
		require.NotContains(c.T, s.String(), "one more member")
		require.Contains(c.T, c.get(0, "/metrics"), "\nkvstore_silent_members 2\n")
		require.Contains(c.T, c.get(0, "/metrics"), fmt.Sprintln("\nkvstore_no_quorum_partitions", s.Members[0].Partitions))
	})
}

func TestJoinerCostsNoQuorum(t *testing.T) {
	withProbes(t, kvtest.Options{Nodes: 1, Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 20_000 }}, func(c probed) {
		c.fill(100)
		c.Restart(1)
		for c.await(1, "joining"); c.get(1, "/readyz") != "ok\n"; time.Sleep(100 * time.Millisecond) {
			require.Contains(c.T, c.get(0, "/status"), `"NoQuorum": 0`)
		}
	})
}

func TestNotReadyWhileCloseWaitsForClients(t *testing.T) {
	withProbes(t, kvtest.Options{}, func(c probed) {
		cl, db := c.Client(&client.Options{SeedsOnly: true}, 0), c.Node(0).DB()
		c.SlowDisk(2, 5*time.Second)
		done := make(chan error, 2)
		go func() { done <- cl.Delete(ctx, "k", kvstore.All) }()
		time.Sleep(100 * time.Millisecond)
		go func() { done <- db.Close() }()
		time.Sleep(2 * time.Second)
		code := get(Handler(db, nil), "/readyz").Code
		<-done
		<-done
		require.Equal(c.T, 503, code)
	})
}
