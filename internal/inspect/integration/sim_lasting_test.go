//go:build system || invariants

package integration_test

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func crashRepeatedly(c *kvtest.Cluster, node, times int) {
	for range times {
		time.Sleep(10 * time.Second)
		c.Crash(node)
		c.Restart(node)
	}
	time.Sleep(10 * time.Second)
}

// recommendedSetUp configures three owners with volumes.
func recommendedSetUp(_ int, o *kvstore.Options) {
	o.Owners = 3
	o.Persistent = true
	o.Expect = 3
	o.Seeds = []string{"n0:1", "n1:1", "n2:1"}
}

func TestSimThirdCrashIsListedOnceAtEveryMember(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		crashRepeatedly(c, 2, 2)
		require.Empty(t, statusOf(c).Problems)
		crashRepeatedly(c, 2, 1)
		for i := range 3 {
			problems := sim.Status(c, i).Problems
			require.Len(t, problems, 1)
			require.Equal(t, "n2 keeps crashing", problems[0].Summary)
			require.Equal(t, "n2", problems[0].Member)
			require.False(t, problems[0].Alerts)
		}
	})
}

func TestSimQuickRestartsAreNoCrashes(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for round := range 20 {
			time.Sleep(time.Duration(round%5+1) * time.Second)
			c.Stop(2)
			c.Restart(2)
			c.Ready()
		}
		time.Sleep(10 * time.Second)
		require.Empty(t, statusOf(c).Problems)
	})
}

func TestSimMemberThatKeepsLosingItsNetworkBlamesNoOther(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for range 3 {
			time.Sleep(30 * time.Second)
			c.Partition([]int{2})
			time.Sleep(8 * time.Second)
			c.Heal()
		}
		time.Sleep(30 * time.Second)
		found := problemsNamed(c, 0, "flapping")
		require.NotEmpty(t, found)
		for _, p := range found {
			require.Equal(t, "n2", p.Member, p.Advice)
		}
	})
}

func TestSimSlowCallsNameTheirLink(t *testing.T) {
	var delay atomic.Int64
	distance := func(from, to int) time.Duration {
		if from == 2 || to == 2 {
			return time.Duration(delay.Load())
		}
		return 0
	}
	sim.RunWhenReady(t, &kvtest.Options{Distance: distance}, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		call := func(minutes int) []kvstore.Problem {
			for range minutes * 12 {
				_, err := c.Node(0).DB().Put(ctx, "k", nil, kvstore.All)
				require.NoError(t, err)
				time.Sleep(5 * time.Second)
			}
			return problemsNamed(c, 0, "calls-slow")
		}
		delay.Store(int64(200 * time.Millisecond))
		require.Empty(t, call(2))
		found := call(3)
		require.Len(t, found, 1)
		require.Regexp(t, "waiting for member n2, and the link to n2 has a round trip of up to 4..ms", found[0].Advice)
		delay.Store(0)
		require.Empty(t, call(3))
	})
}

func TestSimAnnouncedStopIsAWarning(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Configure: recommendedSetUp}, func(t *testing.T, c *kvtest.Cluster) {
		c.Settle()
		require.NoError(t, c.Node(2).DB().Shutdown(ctx))
		c.Stop(2)
		for range 20 {
			require.Equal(t, slog.LevelWarn, problemsNamed(c, 0, "member-down")[0].Level)
			time.Sleep(5 * time.Second)
		}
		s := statusOf(c)
		require.True(t, s.Problems[0].Alerts)
		require.Contains(t, s.String(), "\nadvice: n2 does not answer, and there is no standby")
	})
}

func TestSimRecoveryIsOfferedAfterThirtySeconds(t *testing.T) {
	for name, loseQuorum := range map[string]func(*kvtest.Cluster){
		"crash": func(c *kvtest.Cluster) {
			c.Crash(1)
			c.Crash(2)
		},
		"pause": func(c *kvtest.Cluster) {
			c.Freeze(1, 45*time.Second)
			c.Freeze(2, 45*time.Second)
		},
		"partition": func(c *kvtest.Cluster) { c.Partition([]int{0}) },
		"second member": func(c *kvtest.Cluster) {
			c.Crash(1)
			time.Sleep(time.Minute)
			c.Crash(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				time.Sleep(time.Minute)
				loseQuorum(c)
				began := c.Now()
				for s := statusOf(c); !strings.Contains(s.Advice, "ForceRecoverWithDataLoss"); s = statusOf(c) {
					require.Less(t, c.Now()-began, 35*time.Second, s.Advice)
					require.Contains(t, s.String(), "Otherwise the cluster cannot do without n1, n2")
					require.Positive(t, s.NoQuorum)
					time.Sleep(500 * time.Millisecond)
				}
				require.GreaterOrEqual(t, c.Now()-began, 30*time.Second)
			})
		})
	}
}

func TestSimProxyIsNoSuccessorForItsZone(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
		recommendedSetUp(i, o)
		o.Zone = []string{"a", "a", "b", "c"}[i]
		o.Proxy = i == 3
	}}, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(6 * time.Minute)
		s := statusOf(c)
		require.Len(t, s.Problems, 1)
		require.True(t, s.Problems[0].Tolerable, s.Problems[0].Advice)
		require.Contains(t, fmt.Sprint(s), `zones: "a" has n0, n1; "b" has n2; "c" has n3`)
	})
}
