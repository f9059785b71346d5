//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

const strayAdvice = "Export its data first"

func expecting(seeds ...string) func(*kvstore.Options) {
	return func(o *kvstore.Options) { o.Seeds, o.Expect = seeds, len(seeds) }
}

var expectingThree = expecting("n0:1", "n1:1", "n2:1")

// runAlone lets a node form a cluster and take a write, and then stops it.
func runAlone(c *kvtest.Cluster, set map[int]func(*kvstore.Options), node int, options func(*kvstore.Options)) {
	set[node] = options
	c.Restart(node)
	_, err := c.Node(node).DB().Put(ctx, "own", nil)
	require.NoError(c.T, err)
	c.Stop(node)
}

func requireStray(c *kvtest.Cluster, node int) {
	c.T.Helper()
	require.ErrorContains(c.T, refusal(c, node), strayAdvice)
	_, err := c.Node(node).DB().Put(ctx, "name", nil, kvstore.IfAbsent)
	require.ErrorContains(c.T, err, strayAdvice)
}

func requireKeepsServing(c *kvtest.Cluster, nodes ...int) {
	c.T.Helper()
	for _, node := range nodes {
		require.NoError(c.T, sim.TryAwaitReady(c, node))
	}
	for range 90 {
		time.Sleep(time.Second)
		for _, node := range nodes {
			require.NoError(c.T, c.Node(node).DB().Health(ctx))
		}
	}
}

// Three nodes that have run alone all stop, however they came to be alone and whenever they start.
func TestSimStrayNodesStop(t *testing.T) {
	for _, past := range []string{"listened", "did not listen", "restored"} {
		for _, seeds := range []string{"addresses", "aliases"} {
			for _, pause := range []time.Duration{0, 3 * time.Millisecond, 900 * time.Millisecond, 15 * time.Second} {
				t.Run(fmt.Sprint(past, "/", seeds, "/", pause), func(t *testing.T) {
					configured(t, kvtest.Options{Nodes: 6, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
						for i := range 3 {
							runAlone(c, set, i, func(o *kvstore.Options) {
								o.Seeds = nil
								if past == "did not listen" {
									o.Listen = ""
								}
							})
							if past == "restored" {
								disk := c.Node(i).Disk()
								require.NoError(c.T, disk.Rename("/node", "/old"))
								require.NoError(c.T, kvstore.Restore("/node", []string{"/old"}, &kvstore.RestoreOptions{FS: disk, NodeID: c.Node(i).ID()}))
							}
							set[i] = expectingThree
							if seeds == "aliases" {
								c.Redirect(i+3, i)
								set[i] = expecting("n3:1", "n4:1", "n5:1")
							}
						}
						var starts sync.WaitGroup
						for i := range 3 {
							starts.Go(func() { c.Restart(i) })
							time.Sleep(pause)
						}
						starts.Wait()
						for i := range 3 {
							requireStray(c, i)
						}
					})
				})
			}
		}
	}
}

// A program exits when Ready fails. The node that was there before it must have noticed by then.
func TestSimStrayNodeIsFoundBeforeItExits(t *testing.T) {
	configured(t, kvtest.Options{Nodes: 3, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		for i := range 2 {
			runAlone(c, set, i, seeded())
			set[i] = expectingThree
		}
		c.Restart(0)
		requireKeepsServing(c, 0)
		c.Restart(1)
		require.ErrorIs(c.T, c.Node(1).DB().Ready(ctx), kvstore.ErrJoinRefused)
		c.Crash(1)
		requireStray(c, 0)
	})
}

func TestSimLargerClusterIgnoresAStrayNode(t *testing.T) {
	configured(t, kvtest.Options{Nodes: 3, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		runAlone(c, set, 2, seeded())
		c.Restart(0)
		c.Restart(1)
		c.Settle()
		for i := range 2 {
			c.Stop(i)
		}
		for i := range 3 {
			set[i] = expectingThree
			c.Restart(i)
		}
		requireStray(c, 2)
		requireKeepsServing(c, 0, 1)
	})
}

func TestSimLoneNodeKeepsServing(t *testing.T) {
	withKey := func(key string) func(*kvstore.Options) {
		return func(o *kvstore.Options) { o.Seeds, o.ClusterKey = nil, []byte(key) }
	}
	for name, test := range map[string]struct{ own, other func(*kvstore.Options) }{
		"another key": {
			own:   sim.CombineOptions(expectingThree, withKey("the key of this cluster")),
			other: withKey("the key of another cluster"),
		},
		"another name":      {expectingThree, func(o *kvstore.Options) { o.Seeds, o.Cluster = nil, "other" }},
		"seeds are itself":  {expecting("n0:1", "n2:1"), seeded()},
		"called by another": {expecting("n0:1", "n2:1"), seeded()},
		"Expect 0":          {seeded("n0:1", "n1:1"), seeded()},
		"Expect 1":          {expecting("n1:1"), seeded()},
	} {
		t.Run(name, func(t *testing.T) {
			configured(t, kvtest.Options{Nodes: 3, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				c.Redirect(2, 0)
				runAlone(c, set, 0, seeded())
				runAlone(c, set, 1, test.other)
				set[0] = test.own
				if name == "called by another" {
					set[1] = seeded("n0:1")
				}
				c.Restart(1)
				c.Restart(0)
				requireKeepsServing(c, 0, 1)
			})
		})
	}
}

// The last member of a cluster serves beside its former members. It stops only if they form another cluster.
func TestSimLastMemberStopsOnlyForAnotherCluster(t *testing.T) {
	for _, how := range []string{"shrunk", "recovered"} {
		t.Run(how, func(t *testing.T) {
			configured(t, kvtest.Options{Nodes: 2, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				for i := range 2 {
					set[i] = expecting("n0:1", "n1:1")
					c.Restart(i)
				}
				c.Settle()
				sim.PutTestValue(c, 0, "k", 1)
				if how == "shrunk" {
					require.NoError(c.T, c.Node(1).DB().Leave(ctx))
				} else {
					c.Crash(1)
					time.Sleep(time.Minute)
					_, err := c.Node(0).DB().ForceRecoverWithDataLoss(ctx, "n1")
					require.NoError(c.T, err)
					c.Restart(1)
				}
				sim.WaitUntil(c, time.Minute, "one member", func() bool { return len(memberIDs(c, 0)) == 1 })
				requireKeepsServing(c, 0)
				c.Crash(1)
				c.LoseDisk(1)
				set[1] = seeded()
				c.Restart(1)
				sim.WaitUntil(c, 10*time.Second, "the stop", func() bool { return c.Node(0).DB().Health(ctx) != nil })
				requireStray(c, 0)
			})
		})
	}
}

// The nodes use real connections and a key. The DNS lists the second node only once the first one serves.
func TestStrayNodesStopWithSeedNames(t *testing.T) {
	for _, scheme := range []string{"", "dns://"} {
		t.Run("scheme "+scheme, func(t *testing.T) {
			t.Parallel() // it waits
			dns := serveNames(t)
			var options [2]kvstore.Options
			var dirs, hosts, seeds []string
			for i := range options {
				dirs = append(dirs, t.TempDir())
				options[i] = kvstore.Options{Listen: "127.0.0.1:0", ClusterKey: []byte("a key of at least 16 bytes"), Partitions: 4}
				db := launch.Open(t, dirs[i], &options[i])
				launch.AwaitReady(t, db)
				options[i].Listen = db.Addr()
				hosts = append(hosts, fmt.Sprintf("stray%d-%d.test", i, len(scheme)))
				seeds = append(seeds, scheme+hosts[i]+":"+portOf(t, db))
				require.NoError(t, db.Close())
			}
			var nodes []*kvstore.DB
			for i := range options {
				dns.set(hosts[i], "127.0.0.1")
				options[i].Seeds, options[i].Expect = seeds, 2
				nodes = append(nodes, launch.Open(t, dirs[i], &options[i]))
				if i == 0 {
					launch.AwaitReady(t, nodes[0])
				}
			}
			within, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()
			for _, db := range nodes {
				require.Eventually(t, func() bool { return errors.Is(db.Health(within), kvstore.ErrJoinRefused) }, 20*time.Second, 20*time.Millisecond)
				require.ErrorContains(t, db.Ready(within), strayAdvice)
			}
		})
	}
}
