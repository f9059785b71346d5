//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimSlowSyncs wants puts and a join to be slow on slow disks, and no more than that.
func TestSimSlowSyncs(t *testing.T) {
	for name, syncs := range map[string][]time.Duration{
		"one disk":  {4 * time.Second, 0, 0},
		"all disks": {2 * time.Second, 2*time.Second + 11, 2*time.Second + 23},
	} {
		t.Run(name, func(t *testing.T) {
			o := &kvtest.Options{Spares: 1, Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 8 }}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				c.Settle()
				sim.PutIncompressible(c, 20, 100, kvstore.All)
				for i, d := range syncs {
					c.SlowDisk(i, d)
				}
				slowSince := time.Now()
				for i := range 20 {
					measured := time.Since(slowSince) > 3*syncs[0] // Two syncs measure the disk, and a third saves the ceiling.
					_, err := c.Node(0).DB().Put(c.T.Context(), fmt.Sprint("slow", i), []byte("v"))
					if measured {
						require.NoError(c.T, err, "put %d", i)
					}
					time.Sleep(time.Second)
				}

				c.Restart(3)
				joined := func() bool {
					s := sim.Status(c, 1)
					return len(s.Members) == 4 && s.Change == nil && !s.Members[3].Joining
				}
				began := time.Now()
				for ; !joined(); time.Sleep(5 * time.Second) {
					require.Less(c.T, time.Since(began), 3*time.Minute, "%v", sim.Status(c, 1).Change)
				}
				c.T.Log("the join took", time.Since(began))
				for i := range syncs {
					c.SlowDisk(i, 0)
				}
			})
		})
	}
}

// TestSimSlowJoinerOfOneNode: the only owner needs the joiner for its quorum, and so cancels the move if that seems dead.
// The syncs of an epoch must not make it seem so.
func TestSimSlowJoinerOfOneNode(t *testing.T) {
	o := &kvtest.Options{Nodes: 1, Spares: 1, Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 8 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutIncompressible(c, 20, 100, kvstore.All)
		c.SlowDisk(1, 4900*time.Millisecond)
		defer c.SlowDisk(1, 0)
		c.Restart(1)
		sim.WaitUntil(c, 3*time.Minute, "the end of the join", func() bool {
			s := sim.Status(c, 0)
			return len(s.Members) == 2 && s.Change == nil && !s.Members[1].Joining
		})
	})
}

// TestSimPutsUnderLoadOnSlowDisks keeps the logs busy, so that each write waits for two syncs.
func TestSimPutsUnderLoadOnSlowDisks(t *testing.T) {
	const syncTime = 4900 * time.Millisecond
	for _, slow := range []int{1, 3} {
		t.Run(fmt.Sprint(slow, " of 3"), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
				c.Settle()
				for i := range slow {
					c.SlowDisk(i, syncTime+time.Duration(11*i))
				}
				var callers sync.WaitGroup
				for i := range 300 {
					callers.Go(func() {
						_, err := c.Node(i%3).DB().Put(c.T.Context(), fmt.Sprint("k", i), []byte("v"))
						if i >= 120 { // The nodes have had a minute to measure their disks.
							assert.NoError(c.T, err, "put %d", i)
						}
					})
					time.Sleep(500*time.Millisecond + 7)
				}
				callers.Wait()
				for i := range slow {
					c.SlowDisk(i, 0)
				}
			})
		})
	}
}

// TestSimIdleNodesOnSlowDisksAreHealthy makes no calls, as a load balancer sends none while no node is healthy.
func TestSimIdleNodesOnSlowDisksAreHealthy(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
		c.Settle()
		for i := range 3 {
			c.SlowDisk(i, 2*time.Second+time.Duration(11*i))
		}
		for round := range 5 {
			for _, n := range c.Running() {
				if err := n.DB().Health(c.T.Context()); round >= 3 {
					require.NoError(c.T, err, n.ID())
				}
			}
			time.Sleep(5 * time.Second)
		}
		for i := range 3 {
			c.SlowDisk(i, 0)
		}
	})
}
