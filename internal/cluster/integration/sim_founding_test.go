//go:build system || invariants

package integration_test

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

// founders are three nodes that know each other. The configuration of the first one always
// says Bootstrap.
func founders(o kvtest.Options) *kvtest.Options {
	more := o.Configure
	o.Configure = func(i int, o *kvstore.Options) {
		o.Seeds, o.Bootstrap = []string{"n0:1", "n1:1", "n2:1"}, i == 0
		if more != nil {
			more(i, o)
		}
	}
	return &o
}

// readyAfter is how long node 0 takes to be ready.
func readyAfter(c *kvtest.Cluster) time.Duration {
	c.T.Helper()
	start := c.Now()
	c.Restart(0)
	require.NoError(c.T, sim.TryAwaitReady(c, 0))
	return c.Now() - start
}

// TestSimFound: on its first start a node with Bootstrap forms a cluster, at once when all
// seeds are down or are no members, and a moment later when they are silent. The others join.
func TestSimFound(t *testing.T) {
	for _, others := range []string{"down", "up", "silent", "one silent"} {
		t.Run(others, func(t *testing.T) {
			sim.Run(t, 1, founders(kvtest.Options{Stopped: true}), func(c *kvtest.Cluster) {
				if others != "down" {
					c.Restart(1)
					c.Restart(2)
					time.Sleep(10 * time.Second)
				}
				switch others {
				case "silent":
					c.Partition([]int{0})
				case "one silent":
					c.Cut(0, 1)
				}
				if took := readyAfter(c); others == "down" || others == "up" {
					require.Less(c.T, took, 200*time.Millisecond)
				} else {
					require.InDelta(c.T, 5*time.Second, took, float64(200*time.Millisecond))
				}
				c.Heal()
				if others == "down" {
					c.Restart(1)
					c.Restart(2)
				}
				sim.AwaitMembers(c, 3)
				sim.PutTestValue(c, 1, "k", 1)
			})
		})
	}
}

// TestSimFoundLostDisk: the node that formed the cluster loses its disk and is started as it
// always was. It takes its old place, also when the members that it met are away for a while
// before that.
func TestSimFoundLostDisk(t *testing.T) {
	for _, away := range []bool{false, true} {
		t.Run(fmt.Sprint("away ", away), func(t *testing.T) {
			sim.Run(t, 1, founders(kvtest.Options{}), func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				for k := range 20 {
					sim.PutTestValue(c, k%3, fmt.Sprint("key", k), k)
				}
				sim.RestartWithEmptyDisk(c, 0)
				if away {
					time.Sleep(time.Second)
					c.Crash(1)
					c.Crash(2)
					time.Sleep(20 * time.Second)
					c.Restart(1)
					c.Restart(2)
				}
				c.Settle()
				sim.AwaitDataRecovered(c, time.Minute)
				for k := range 20 {
					sim.RequireTestValue(c, 0, fmt.Sprint("key", k), k, kvstore.All)
				}
				c.Check()
			})
		})
	}
}

// TestSimFoundRestart: with its data the node is what it was, whatever its seeds say.
func TestSimFoundRestart(t *testing.T) {
	sim.Run(t, 1, founders(kvtest.Options{}), func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 1, "k", 1)
		for i := range 3 {
			c.Crash(i)
		}
		c.Restart(0)
		time.Sleep(20 * time.Second)
		s, err := c.Node(0).DB().Status(ctx)
		require.NoError(c.T, err)
		require.Len(c.T, s.Members, 3)
		require.False(c.T, s.Ready)
		c.Restart(1)
		c.Restart(2)
		c.Settle()
		sim.RequireTestValue(c, 0, "k", 1, kvstore.All)
	})
}

// TestSimFoundCrash: the power fails at any step of forming the cluster. There is one in the end.
func TestSimFoundCrash(t *testing.T) {
	formed := false
	for step := 1; !formed; step++ {
		sim.Run(t, uint64(step), founders(kvtest.Options{Stopped: true}), func(c *kvtest.Cluster) {
			c.Restart(1)
			c.Restart(2)
			c.Restart(0)
			<-c.CrashAt(0, step)
			s, err := c.Node(0).DB().Status(ctx)
			require.NoError(c.T, err)
			formed = len(s.Members) == 3
			c.Crash(0)
			c.Restart(0)
			sim.AwaitMembers(c, 3)
			c.Settle()
			sim.PutTestValue(c, 1, "k", 1)
		})
	}
}

// TestSimFoundStarting: a seed that is just starting does not say yet that it is a member.
func TestSimFoundStarting(t *testing.T) {
	sim.Run(t, 1, founders(kvtest.Options{}), func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 1, "k", 1)
		c.Crash(0)
		c.Crash(1)
		c.LoseDisk(0)
		c.Partition([]int{2}) // so that node 0 waits for it
		// Node 1 listens for a while before it says who it is: it writes this file.
		require.NoError(c.T, c.Node(1).Disk().Remove("/node/identity"))
		c.SlowDisk(1, 250*time.Millisecond)
		var starts sync.WaitGroup
		starts.Go(func() { c.Restart(1) })
		c.Restart(0)
		starts.Wait()
		c.SlowDisk(1, 0)
		time.Sleep(20 * time.Second)
		s, err := c.Node(0).DB().Status(ctx)
		require.NoError(c.T, err)
		require.Empty(c.T, s.Members)
		c.Heal()
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		sim.RequireTestValue(c, 0, "k", 1, kvstore.All)
	})
}

// TestSimFoundEstranged: a node that has lost its disk, and its key too, does not take the
// others for absent.
func TestSimFoundEstranged(t *testing.T) {
	key := ""
	o := founders(kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if i == 0 {
			o.ClusterKey = []byte(key)
		}
	}})
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 1, "k", 1)
		key = "another key, of 32 bytes or more"
		sim.RestartWithEmptyDisk(c, 0)
		require.ErrorIs(c.T, sim.TryAwaitReady(c, 0), transport.ErrBadKey)
		key = ""
		c.Crash(0)
		c.Restart(0)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		sim.RequireTestValue(c, 0, "k", 1, kvstore.All)
	})
}

// TestSimFoundTwice: two nodes with Bootstrap that are started at the same time form two
// clusters, and say so.
func TestSimFoundTwice(t *testing.T) {
	var logs [2]journal
	o := founders(kvtest.Options{Nodes: 2, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.Bootstrap, o.Logger = true, slog.New(slog.NewTextHandler(&logs[i], nil))
	}})
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		var both sync.WaitGroup
		for i := range logs {
			both.Go(func() { c.Restart(i) })
		}
		both.Wait()
		time.Sleep(time.Minute)
		for i := range logs {
			require.Equal(c.T, 1, logs[i].count("a seed belongs to another cluster"))
		}
	})
}
