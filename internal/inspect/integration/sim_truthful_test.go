//go:build system || invariants

package integration_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

// consoleState returns what a node sends to its console.
func consoleState(c *kvtest.Cluster, node int) (headline string, status kvstore.Status) {
	var state struct {
		Verdict []struct{ Says string }
		Status  kvstore.Status
	}
	require.NoError(c.T, json.Unmarshal(adminPage(c.Node(node).DB(), "/console/api/state"), &state))
	return state.Verdict[0].Says, state.Status
}

func TestSimIdleMemberWithHungDiskIsNamed(t *testing.T) {
	for name, watch := range map[string]func(*kvtest.Cluster){
		"by its readiness probe": func(c *kvtest.Cluster) { require.Error(c.T, c.Node(1).DB().Health(ctx)) },
		"by another's status":    func(c *kvtest.Cluster) { sim.Status(c, 0) },
		"by its own status":      func(c *kvtest.Cluster) { sim.Status(c, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				time.Sleep(2 * time.Minute)
				require.NoError(t, c.Node(1).DB().Health(ctx))
				time.Sleep(time.Second)
				c.FailDisk(1, kvtest.DiskHung)
				for end := c.Now() + 25*time.Second; c.Now() < end; time.Sleep(2 * time.Second) {
					watch(c)
				}
				for i := range 3 {
					headline, s := consoleState(c, i)
					require.Equal(t, "n1 rejects writes.", headline)
					require.Len(t, s.Problems, 1)
					require.Contains(t, s.Advice, "its disk hangs")
					require.Equal(t, "n0 n2", sim.IDsUnsafeToStop(s))
				}

				c.FailDisk(1, kvtest.DiskHealthy)
				time.Sleep(time.Second)
				require.Empty(t, statusOf(c).Problems)
				require.Empty(t, sim.IDsUnsafeToStop(statusOf(c)))
			})
		})
	}
}

// A script asks only once before it stops a member.
func TestSimFirstStatusDoubtsAHungDisk(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(2 * time.Minute)
		c.FailDisk(1, kvtest.DiskHung)
		time.Sleep(20 * time.Second)
		s := statusOf(c)
		require.ErrorIs(t, s.CheckSafeToStop("n0"), kvstore.ErrNotReady)
		require.NoError(t, s.CheckSafeToStop("n1"))
		require.Contains(t, s.String(), "the disk of n1")
	})
}

func TestSimImpatientStatusDoubtsAHungDisk(t *testing.T) {
	for hung, unsafe := range []string{"n1 n2", "n0 n2"} {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			time.Sleep(2 * time.Minute)
			c.FailDisk(hung, kvtest.DiskHung)
			brief, cancel := context.WithTimeout(ctx, 400*time.Millisecond)
			defer cancel()
			require.Equal(t, unsafe, sim.IDsUnsafeToStop(must(c.Node(0).DB().Status(brief))))
		})
	}
}

func TestSimIdleSlowDisksAreNotDoubted(t *testing.T) {
	const slow = 300 * time.Millisecond
	for name, syncTimes := range map[string][]time.Duration{"steady": {slow}, "uneven": {0, 0, slow}} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				time.Sleep(2 * time.Minute)
				for k := range 60 {
					for i := range 3 {
						c.SlowDisk(i, syncTimes[(k+i)%len(syncTimes)])
					}
					s := statusOf(c)
					require.NotContains(t, s.String(), "may hang")
					require.Empty(t, sim.IDsUnsafeToStop(s))
					time.Sleep(2 * time.Second)
				}

				c.FailDisk(1, kvtest.DiskHung)
				time.Sleep(25 * time.Second)
				s := statusOf(c)
				require.Contains(t, s.String(), "the disk of n1")
				require.Equal(t, "n0 n2", sim.IDsUnsafeToStop(s))
			})
		})
	}
}

func TestSimStatusAwaitsNoDiskOfASilentMember(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(2 * time.Minute)
		c.Freeze(1, time.Minute)
		began := c.Now()
		require.True(t, statusOf(c).Members[1].Silent)
		require.Less(t, c.Now()-began, time.Second)
	})
}

func TestSimIdleDisksAreTestedOnlyForAWatcher(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		syncs := func() (n uint64) {
			for _, node := range c.Running() {
				n += node.DB().Metrics().Engine.Syncs
			}
			return n
		}
		time.Sleep(2 * time.Minute)
		before := syncs()
		time.Sleep(3 * time.Minute)
		require.Equal(t, before, syncs())

		for i := range 59 {
			require.Empty(t, sim.Status(c, i%3).Problems, fmt.Sprint("second ", i))
			time.Sleep(time.Second)
		}
		require.LessOrEqual(t, syncs()-before, uint64(3*4), "each member syncs at most once in 15 s")
	})
}

// runWithSlowMoves runs the scenario on a cluster whose data takes minutes to move.
func runWithSlowMoves(t *testing.T, nodes int, scenario func(*kvtest.Cluster)) {
	slowMoves := func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 1 << 10 }
	sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Spares: 1, Configure: slowMoves}, func(c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		c.Settle()
		sim.PutIncompressible(c, 400, 2000, kvstore.All)
		time.Sleep(time.Minute)
		scenario(c)
	})
}

func TestSimSafeToStopColumnsAgreeWithTheWait(t *testing.T) {
	runWithSlowMoves(t, 4, func(c *kvtest.Cluster) {
		brief, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.ErrorContains(c.T, c.Node(3).DB().Leave(brief), "the change goes on")

		s := statusOf(c)
		for _, m := range s.Members {
			require.Error(c.T, s.CheckSafeToStop(m.ID))
			require.Regexp(c.T, "(?m)^"+m.ID+" .* no$", s.String())
		}
		_, shown := consoleState(c, 0)
		require.Equal(c.T, "n0 n1 n2 n3", sim.IDsUnsafeToStop(shown))
	})
}

func TestSimBlockedChangeOffersRecoveryAsLateAsTheHeadline(t *testing.T) {
	const recovery = "ForceRecoverWithDataLoss"
	runWithSlowMoves(t, 5, func(c *kvtest.Cluster) {
		c.Crash(4)
		time.Sleep(time.Minute)
		brief, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.ErrorContains(c.T, c.Node(0).DB().Remove(brief, "n4"), "the change goes on")

		c.Crash(3)
		began := c.Now()
		for p, err := range c.Node(0).DB().Change(ctx, kvstore.Change{}) {
			require.NoError(c.T, err)
			s := statusOf(c)
			if c.Now()-began < 30*time.Second {
				require.NotContains(c.T, p.Waiting+s.String(), recovery, "after %v", c.Now()-began)
			} else if strings.Contains(p.Waiting, recovery) {
				require.Contains(c.T, s.Change.Waiting, recovery)
				require.Contains(c.T, s.Advice, recovery)
				break
			}
			require.Less(c.T, c.Now()-began, 40*time.Second, p.Waiting)
		}
	})
}

func TestSimMembersInMemoryAreNamed(t *testing.T) {
	var network transport.Transport
	o := &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { network = o.Transport }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		open := func(o kvstore.Options, seed string) *kvstore.DB {
			o.Transport = network
			o.MemoryBytes = 8 << 20
			o.Partitions = 64
			o.Seeds = strings.Fields(seed)
			db, err := kvstore.Open("", &o)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.Close()) })
			require.NoError(t, db.Ready(ctx))
			return db
		}
		inMemory := func(db *kvstore.DB) (ids []string) {
			for _, p := range must(db.Status(ctx)).Problems {
				if strings.Contains(p.Summary, "in memory") {
					ids = append(ids, p.Member)
				}
			}
			return ids
		}
		member := open(kvstore.Options{NodeID: "m1", Listen: "n0:2"}, "n0:1")
		open(kvstore.Options{NodeID: "m2", Listen: "n0:3"}, "n0:1")
		open(kvstore.Options{NodeID: "proxy", Listen: "n0:4", Proxy: true}, "n0:1")
		cache := open(kvstore.Options{Cluster: "cache", NodeID: "c1", Listen: "n0:5"}, "")
		open(kvstore.Options{Cluster: "cache", NodeID: "c2", Listen: "n0:6"}, "n0:5")
		time.Sleep(10 * time.Second)

		require.Equal(t, []string{"m1", "m2"}, inMemory(c.Node(0).DB()))
		require.Equal(t, []string{"m1", "m2"}, inMemory(member))
		require.Empty(t, inMemory(cache))
	})
}

func TestSimLastCrashHasItsTime(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		crashRepeatedly(c, 2, 2)
		c.Crash(2)
		crashed := time.Now().UTC()
		time.Sleep(time.Minute)
		c.Restart(2)
		time.Sleep(10 * time.Second)
		for i := range 3 {
			_, rest, found := strings.Cut(problemsNamed(c, i, "flapping")[0].Advice, "most recently at about ")
			require.True(t, found)
			clock, _, _ := strings.Cut(rest, " UTC")
			said := must(time.Parse(time.DateTime, crashed.Format(time.DateOnly)+" "+clock))
			require.WithinDuration(t, crashed, said, 5*time.Second)
		}
	})
}

func TestSimNodeThatHasLeftSaysSo(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		require.NoError(t, c.Node(3).DB().Leave(ctx))
		for range 2 {
			time.Sleep(time.Minute)
			headline, s := consoleState(c, 3)
			require.Equal(t, "n3 has left the cluster, and rejects calls.", headline)
			require.NotContains(t, s.String(), "join refused")
			require.ErrorIs(t, c.Node(3).DB().Ready(ctx), kvstore.ErrJoinRefused)
			c.Stop(3)
			c.Restart(3)
		}
	})
}

func TestSimJoiningNodeWithHungDiskHasOneDiagnosis(t *testing.T) {
	for name, test := range map[string]struct {
		hangsAfter time.Duration
		writes     bool
		seenAt     []int
	}{
		"before it is a member": {100 * time.Millisecond, false, []int{3}},
		"idle":                  {10 * time.Second, false, []int{0, 3}},
		"with writes":           {10 * time.Second, true, []int{0, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			runWithSlowMoves(t, 3, func(c *kvtest.Cluster) {
				c.Restart(3)
				time.Sleep(test.hangsAfter)
				c.FailDisk(3, kvtest.DiskHung)
				for k := range 20 {
					if test.writes {
						sim.PutTestValue(c, 0, fmt.Sprint("k", k), k)
					}
					sim.Status(c, 3)
					time.Sleep(2 * time.Second)
				}
				for _, i := range test.seenAt {
					s := sim.Status(c, i)
					require.NotEmpty(c.T, s.Problems)
					require.NotContains(c.T, s.String(), "needs no action")
					for _, p := range s.Problems {
						if p.Condition != "change" {
							require.Contains(c.T, p.Advice, "its disk hangs", "%s at n%d", p.Condition, i)
						}
					}
				}
			})
		})
	}
}

func TestSimMembersPointToAJoiningNodeThatCannotStoreItsFirstEpoch(t *testing.T) {
	runWithSlowMoves(t, 3, func(c *kvtest.Cluster) {
		c.Restart(3)
		c.FailDisk(3, kvtest.DiskHung)
		for range 20 {
			sim.Status(c, 0)
			time.Sleep(2 * time.Second)
		}
		for i := range 3 {
			s := sim.Status(c, i)
			require.NotNil(c.T, s.Change)
			require.Equal(c.T, "n3: it answers, but has not stored the membership", s.Change.Waiting)
			require.Contains(c.T, s.Advice, "its own status says why, such as a hung disk")
			require.NotContains(c.T, s.String(), "does not answer")
		}
	})
}
