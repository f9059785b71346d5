//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// configured runs a scenario in which each node's options can be changed before its next start.
func configured(t *testing.T, o kvtest.Options, scenario func(c *kvtest.Cluster, options map[int]func(*kvstore.Options))) {
	options := map[int]func(*kvstore.Options){}
	o.Configure = func(i int, o *kvstore.Options) {
		if set := options[i]; set != nil {
			set(o)
		}
	}
	sim.Run(t, 1, &o, func(c *kvtest.Cluster) { scenario(c, options) })
}

func seeded(seeds ...string) func(*kvstore.Options) {
	return func(o *kvstore.Options) { o.Seeds = seeds }
}

// refusal waits until a node is out of service for good, and gives the reason.
func refusal(c *kvtest.Cluster, node int) (err error) {
	c.T.Helper()
	sim.WaitUntil(c, 5*time.Second, "the refusal", func() bool {
		err = c.Node(node).DB().Health(ctx)
		return errors.Is(err, kvstore.ErrJoinRefused)
	})
	_, get := c.Node(node).DB().Get(ctx, "k", kvstore.One)
	require.ErrorIs(c.T, get, kvstore.ErrNotReady)
	return sim.TryAwaitReady(c, node)
}

func memberIDs(c *kvtest.Cluster, node int) (ids []string) {
	c.T.Helper()
	s, err := c.Node(node).DB().Status(ctx)
	require.NoError(c.T, err)
	for _, m := range s.Members {
		ids = append(ids, m.ID)
	}
	return ids
}

// firstLosesDisk has a cluster of three take a write and lose power, and its first node the disk.
func firstLosesDisk(c *kvtest.Cluster) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	_, err := c.Node(1).DB().Put(ctx, "k", []byte("v"), kvstore.All)
	require.NoError(c.T, err)
	for i := range 3 {
		c.Crash(i)
	}
	c.LoseDisk(0)
}

func hasItsPlace(c *kvtest.Cluster, node int) {
	c.T.Helper()
	c.Settle()
	sim.AwaitDataRecovered(c, time.Minute)
	item, err := c.Node(node).DB().Get(ctx, "k", kvstore.All)
	require.NoError(c.T, err)
	require.Equal(c.T, "v", string(item.Value))
	require.Len(c.T, memberIDs(c, node), 3)
}

// TestSimClaimed: a member that has lost its disk forms a cluster by itself. It stops when the
// others call, be they there at once or an hour later, and takes its place at its next start.
func TestSimClaimed(t *testing.T) {
	effort.SkipInQuickRun(t)
	all := []string{"n0:1", "n1:1", "n2:1"}
	for name, options := range map[string]func(*kvstore.Options){
		"no seeds":        seeded(),
		"only itself":     func(o *kvstore.Options) { o.Seeds, o.Expect = all[:1], 1 },
		"Bootstrap":       func(o *kvstore.Options) { o.Seeds, o.Bootstrap = all, true },
		"Bootstrap moved": func(o *kvstore.Options) { o.Seeds, o.Bootstrap, o.Listen = all, true, "n0:2" },
	} {
		t.Run(name, func(t *testing.T) {
			configured(t, kvtest.Options{}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				firstLosesDisk(c)
				set[0] = options
				c.Restart(0)
				require.NoError(c.T, sim.TryAwaitReady(c, 0))
				time.Sleep(time.Minute)
				c.Restart(1)
				require.ErrorIs(c.T, refusal(c, 0), kvstore.ErrReopen)
				c.Crash(1)
				for range 2 { // it does not forget while the others are away
					c.Crash(0)
					c.Restart(0)
					require.ErrorContains(c.T, sim.TryAwaitReady(c, 0), "belongs to a cluster and forms no other")
				}
				c.Restart(1)
				c.Restart(2)
				hasItsPlace(c, 0)
			})
		})
	}
}

// TestSimClaimedStays: a node that has taken writes, or does not know its name, stops and leaves
// its directory as it is. Both ways out that it tells of lead to a node that serves.
func TestSimClaimedStays(t *testing.T) {
	for _, how := range []string{"written", "nameless"} {
		for _, way := range []string{"joins", "stays apart"} {
			t.Run(how+"/"+way, func(t *testing.T) {
				configured(t, kvtest.Options{}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
					firstLosesDisk(c)
					set[0] = func(o *kvstore.Options) {
						if o.Seeds, o.Rejoin = nil, true; how == "nameless" {
							o.NodeID = ""
						}
					}
					c.Restart(0)
					if how == "written" {
						_, err := c.Node(0).DB().Put(ctx, "meanwhile", nil)
						require.NoError(c.T, err)
					}
					c.Restart(1)
					for range 2 {
						err := refusal(c, 0)
						require.NotErrorIs(c.T, err, kvstore.ErrReopen)
						require.ErrorContains(c.T, err, "Options.NodeID n0 and Options.Seeds n1:1,n2:1")
						require.ErrorContains(c.T, err, "delete /node/claim")
						c.Stop(0)
						c.Restart(0)
						require.ErrorIs(c.T, sim.TryAwaitReady(c, 0), kvstore.ErrJoinRefused)
					}
					if c.Stop(0); way == "joins" {
						set[0] = seeded("n1:1", "n2:1")
						sim.RestartWithEmptyDisk(c, 0)
						c.Restart(2)
						hasItsPlace(c, 0)
						return
					}
					c.Stop(1)
					require.NoError(c.T, c.Node(0).Disk().Remove("/node/claim"))
					c.Restart(0)
					_, err := c.Node(0).DB().Get(ctx, "meanwhile")
					require.Equal(c.T, how == "written", err == nil, "%v", err)
					require.NoError(c.T, c.Node(0).DB().Health(ctx))
				})
			})
		}
	}
}

// TestSimNotClaimed: another cluster that calls does not stop a single node which is meant to be
// one, nor take it for a member.
func TestSimNotClaimed(t *testing.T) {
	for name, options := range map[string]func(*kvstore.Options){
		"another name at a member's address": func(o *kvstore.Options) { o.NodeID, o.Seeds = "other", nil },
		"a namesake at a stale seed":         func(o *kvstore.Options) { o.NodeID, o.Listen, o.Seeds = "n2", "n0:2", nil },
		"restored":                           seeded(),
	} {
		t.Run(name, func(t *testing.T) {
			configured(t, kvtest.Options{}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				firstLosesDisk(c)
				if name == "restored" {
					disk := c.Node(1).Disk().CrashSynced()
					require.NoError(c.T, disk.Rename("/node", "/old"))
					require.NoError(c.T, kvstore.Restore("/node", []string{"/old"}, &kvstore.RestoreOptions{FS: disk, NodeID: "n0", AllowPartial: true}))
					c.PutDisk(0, disk)
				}
				set[0], set[1] = options, seeded("n0:2")
				c.Restart(0)
				_, err := c.Node(0).DB().Put(ctx, "own", nil)
				require.NoError(c.T, err)
				c.Restart(1)
				c.Restart(2)
				for range 90 {
					time.Sleep(time.Second)
					require.NoError(c.T, c.Node(0).DB().Health(ctx))
				}
				s, err := c.Node(1).DB().Status(ctx)
				require.NoError(c.T, err)
				require.NotEqual(c.T, "alive", s.Members[0].State)
				require.Equal(c.T, "n2:1", s.Members[2].Addr)
			})
		})
	}
}

// TestSimCalledHome: an empty node whose seeds lead nowhere joins the members that call it, and does
// not form a cluster with other empty ones.
func TestSimCalledHome(t *testing.T) {
	configured(t, kvtest.Options{Spares: 1}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		sim.AwaitStableMembership(c)
		_, err := c.Node(1).DB().Put(ctx, "k", []byte("v"), kvstore.All)
		require.NoError(c.T, err)
		set[0] = func(o *kvstore.Options) { o.Seeds, o.Expect = []string{"n0:1", "n3:1"}, 2 }
		set[3] = set[0]
		sim.RestartWithEmptyDisk(c, 0)
		time.Sleep(3 * time.Second)
		c.Restart(3)
		sim.AwaitStableMembership(c)
		require.Len(c.T, memberIDs(c, 3), 4)
		_, err = c.Node(3).DB().Get(ctx, "k")
		require.NoError(c.T, err)
	})
}

// TestSimSeedsOfTwo: an empty node whose seeds are of two clusters names them. No cluster lists it,
// or only the one that it had asked before the other was there.
func TestSimSeedsOfTwo(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, how := range []string{"both there", "Expect", "Bootstrap", "one slow", "one later", "both later"} {
		t.Run(how, func(t *testing.T) {
			configured(t, kvtest.Options{Nodes: 4, Stopped: true}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				set[2] = seeded()
				set[3] = func(o *kvstore.Options) {
					if o.Seeds, o.Bootstrap = []string{"n0:1", "n2:1", "n3:1"}, how == "Bootstrap"; how == "Expect" {
						o.Expect = 2
					}
				}
				listed := 0
				switch how {
				case "one later": // n0 is asked, but can let it in only when n1 is back
					c.Restart(0)
					c.Restart(1)
					c.Settle()
					c.Stop(1)
					c.Restart(3)
					time.Sleep(3 * time.Second)
					c.Restart(2)
					time.Sleep(3 * time.Second)
					c.Restart(1)
					listed = 1
				case "both later": // it is connected to them before they are members
					set[0] = func(o *kvstore.Options) { o.Seeds, o.Bootstrap = []string{"n1:1"}, true }
					set[1], set[2] = seeded("nowhere:1"), set[0]
					c.Restart(1)
					c.Partition([]int{1})
					c.Restart(3)
					c.Restart(0)
					c.Restart(2)
					listed = 1
				default:
					c.Restart(0)
					if c.Restart(2); how == "one slow" {
						c.Freeze(2, time.Second)
					}
					c.Restart(3)
				}
				time.Sleep(30 * time.Second)
				lists := fmt.Sprint(memberIDs(c, 0), memberIDs(c, 2))
				require.LessOrEqual(c.T, strings.Count(lists, "n3"), listed, lists)
				if !strings.Contains(lists, "n3") {
					err := sim.TryAwaitReady(c, 3)
					require.ErrorIs(c.T, err, kvstore.ErrNotReady)
					require.Regexp(c.T, `2 different clusters, so this node joins none: n0:1 in cluster \w+, n2:1 in cluster \w+`, err.Error())
					set[3] = seeded("n2:1")
					c.Stop(3)
					c.Restart(3)
				}
				require.NoError(c.T, sim.TryAwaitReady(c, 3))
			})
		})
	}
}

// TestSimBackupWaitsForMembers: a backup from before a node had grown serves nothing of its own
// while members run, though it has no seeds to ask.
func TestSimBackupWaitsForMembers(t *testing.T) {
	configured(t, kvtest.Options{Nodes: 1, Spares: 2}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		set[0] = seeded()
		sim.PutTestValue(c, 0, "k", 1)
		require.NoError(c.T, c.Node(0).DB().Backup(ctx, "/backup"))
		disk := c.Node(0).Disk().CrashSynced()
		require.NoError(c.T, errors.Join(disk.Rename("/node", "/old"), disk.Rename("/backup", "/node")))
		c.Restart(1)
		c.Restart(2)
		sim.AwaitStableMembership(c)
		c.Crash(0)
		time.Sleep(time.Minute)
		sim.PutTestValue(c, 1, "k", 2)
		c.PutDisk(0, disk)
		c.Restart(0)
		require.Len(c.T, memberIDs(c, 0), 3)
		c.Settle()
		sim.RequireTestValue(c, 0, "k", 2)
	})
}

// TestClaimedInMemory: a node without a directory would form a cluster again if it were only opened
// anew, so it is told to name its seeds. The members call it over real connections, with a key.
func TestClaimedInMemory(t *testing.T) {
	t.Parallel() // it waits
	key := []byte("a key of at least 16 bytes")
	first := launch.Open(t, "", &kvstore.Options{NodeID: "n1", Listen: "127.0.0.1:0", ClusterKey: key, Partitions: 16})
	second := launch.Open(t, "", &kvstore.Options{NodeID: "n2", Listen: "127.0.0.1:0", ClusterKey: key, Seeds: []string{first.Addr()}})
	launch.AwaitReady(t, second)
	require.NoError(t, first.Close())
	again := launch.Open(t, "", &kvstore.Options{NodeID: "n1", Listen: first.Addr(), ClusterKey: key})
	require.Eventually(t, func() bool { return errors.Is(again.Health(ctx), kvstore.ErrJoinRefused) }, time.Minute, 20*time.Millisecond)
	err := again.Ready(ctx)
	require.NotErrorIs(t, err, kvstore.ErrReopen)
	require.ErrorContains(t, err, "Options.Seeds "+second.Addr())
}
