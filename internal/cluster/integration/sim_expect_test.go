//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// template gives all nodes the first three as seeds. A fourth one is a proxy.
func template(nodes, expect int) *kvtest.Options {
	return &kvtest.Options{Nodes: nodes, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.Seeds, o.Expect, o.Proxy = []string{"n0:1", "n1:1", "n2:1"}, expect, i == 3
	}}
}

// TestSimExpect: nodes start in any order, and each writes and reads as soon as it is ready.
func TestSimExpect(t *testing.T) {
	sim.ManySeeds(t, 8, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, template(3, 3), func(c *kvtest.Cluster) {
			draw := rand.New(rand.NewPCG(seed, 0))
			var all sync.WaitGroup
			for _, i := range draw.Perm(3) {
				time.Sleep(time.Duration(draw.IntN(1000)) * time.Millisecond)
				c.Restart(i)
				all.Go(func() {
					assert.NoError(c.T, sim.TryAwaitReady(c, i))
					_, err := c.Node(i).Put(ctx, fmt.Sprint("key", i), []byte("v"))
					assert.NoError(c.T, err)
					_, err = c.Node(i).Get(ctx, fmt.Sprint("key", i))
					assert.NoError(c.T, err)
				})
			}
			all.Wait()
			c.Settle()
			c.Check()
		})
	})
}

// TestSimExpectCrash: a node loses power, or its disk, at some step of the founding.
func TestSimExpectCrash(t *testing.T) {
	sim.ManySeeds(t, 8, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, template(3, 3), func(c *kvtest.Cluster) {
			for i := range 3 {
				c.Restart(i)
			}
			draw := rand.New(rand.NewPCG(seed, 0))
			i := draw.IntN(3)
			time.Sleep(500 * time.Millisecond)
			<-c.CrashAt(i, 1+draw.IntN(40))
			c.Crash(i)
			if seed%2 == 0 {
				c.LoseDisk(i)
			}
			c.Restart(i)
			sim.AwaitMembers(c, 3)
			c.Settle()
			sim.PutTestValue(c, i, "k", 1)
		})
	})
}

// TestSimExpectSlowFounder: the quick founders must neither preempt each other nor give the slow one up before it has
// voted.
func TestSimExpectSlowFounder(t *testing.T) {
	for _, sync := range []time.Duration{1700 * time.Millisecond, 5 * time.Second} {
		sim.Run(t, 1, template(3, 3), func(c *kvtest.Cluster) {
			c.SlowDisk(1, sync)
			defer c.SlowDisk(1, 0)
			for _, i := range []int{1, 0, 2} {
				c.Restart(i)
			}
			sim.WaitUntil(c, 5*time.Minute, "a cluster", func() bool { return len(sim.Status(c, 0).Members) == 3 })
		})
	}
}

// TestSimExpectNoSeed: a node that is no seed does not count, but is in the first epoch.
func TestSimExpectNoSeed(t *testing.T) {
	sim.Run(t, 1, template(4, 3), func(c *kvtest.Cluster) {
		for i := 1; i < 4; i++ {
			c.Restart(i)
		}
		soon, cancel := context.WithTimeout(ctx, 8*time.Second)
		defer cancel()
		require.ErrorContains(c.T, c.Node(1).DB().Ready(soon), "2 of the 3 expected")
		require.ErrorContains(c.T, c.Node(3).DB().Ready(soon), "not among the seeds")
		readyAfter(c)
		sim.PutTestValue(c, 0, "k", 1)
		sim.AwaitMembers(c, 4)
	})
}

// TestSimExpectLostDisks: enough empty nodes form no cluster once they have met a member.
func TestSimExpectLostDisks(t *testing.T) {
	sim.Run(t, 1, template(3, 2), func(c *kvtest.Cluster) {
		for i := range 3 {
			c.Restart(i)
		}
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		sim.RestartWithEmptyDisk(c, 0)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		sim.RequireTestValue(c, 0, "k", 1, kvstore.All)

		sim.RestartWithEmptyDisk(c, 0)
		time.Sleep(time.Second)
		c.Crash(2)
		sim.RestartWithEmptyDisk(c, 1)
		require.ErrorContains(c.T, sim.TryAwaitReady(c, 1), "has met a member")
	})
}

// TestExpect: three nodes on loopback, whose seeds are not the addresses that they advertise.
func TestExpect(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	var seeds, addrs []string
	for _, host := range []string{"127.0.0.1", "localhost", "dns://127.0.0.1"} {
		addr := launch.FreeAddr(t)
		addrs = append(addrs, addr)
		seeds = append(seeds, strings.Replace(addr, "127.0.0.1", host, 1))
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, addr := range addrs {
		db := launch.Open(t, t.TempDir(), &kvstore.Options{Listen: addr, Seeds: seeds, Expect: 3})
		all.Go(func() {
			within, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			assert.NoError(t, db.Ready(within))
			_, err := db.Put(ctx, "k", []byte("v"))
			assert.NoError(t, err)
		})
	}
}

func TestExpectOptions(t *testing.T) {
	seeds := []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:2"}
	for why, o := range map[string]kvstore.Options{
		"Expect is -1":        {Expect: -1},
		"there are 0":         {Expect: 2},
		"there are 2":         {Expect: 3, Seeds: seeds},
		"two clusters":        {Expect: 1, Seeds: seeds},
		"leave Bootstrap out": {Expect: 2, Seeds: seeds, Bootstrap: true},
	} {
		o.Listen = "127.0.0.1:0"
		_, err := kvstore.Open("", &o)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		require.ErrorContains(t, err, why)
	}
	launch.AwaitReady(t, launch.Open(t, "", &kvstore.Options{Expect: 1}))
	own := func(_ int, o *kvstore.Options) { o.Seeds, o.Expect = []string{o.Listen}, 1 }
	sim.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: own}, (*kvtest.Cluster).Ready)
}
