//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimJoin: nodes started together, in any order, with messages lost and the
// first member crashing meanwhile, end as one cluster: all know the same epoch
// with all of them in it, and serve.
func TestSimJoin(t *testing.T) {
	sim.ManySeeds(t, 10, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Stopped: true, Nodes: 3 + int(seed%3), Loss: 0.1 * float64(seed%2), Duplicate: 0.02}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			draw := rand.New(rand.NewPCG(seed, 7))
			var starts sync.WaitGroup
			for _, i := range draw.Perm(o.Nodes) {
				pause := time.Duration(draw.Int64N(int64(300 * time.Millisecond)))
				starts.Go(func() {
					time.Sleep(pause)
					c.Restart(i)
				})
			}
			if seed%3 > 0 {
				time.Sleep(time.Duration(draw.Int64N(int64(600 * time.Millisecond))))
				if c.Node(0).Runs() {
					c.Crash(0)
					time.Sleep(time.Duration(draw.Int64N(int64(time.Second))))
					starts.Wait()
					c.Restart(0)
				}
			}
			starts.Wait()
			sim.AwaitMembers(c, o.Nodes)
			c.Settle()
			for i := range c.Nodes() {
				var err error
				for try := range 20 { // calls, and attempts to connect, do not survive a loss
					if _, err = c.Node(i).Put(ctx, "k", check.NewTestValue("k", 100*i+try, 80)); err == nil {
						break
					}
					time.Sleep(3 * time.Second)
				}
				require.NoError(c.T, err)
			}
			c.Check()
		})
	})
}

// TestSimJoinAfterRounds: who joins took no part in the rounds of before. It does not
// take itself for a stale copy that forgot them.
func TestSimJoinAfterRounds(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stopped: true, Nodes: 3}, func(c *kvtest.Cluster) {
		c.Restart(0)
		c.Restart(1)
		sim.AwaitFirstNodesJoined(c, 2)
		for c.Node(0).DB().Metrics().Rounds == 0 || c.Node(1).DB().Metrics().Rounds == 0 {
			time.Sleep(time.Second)
		}
		c.Restart(2)
		sim.AwaitMembers(c, 3)
		before := c.Node(2).DB().Metrics().Rounds
		for c.Node(2).DB().Metrics().Rounds == before {
			time.Sleep(time.Second)
		}
		for _, n := range c.Nodes() {
			require.Zero(c.T, n.DB().Metrics().Damages, "%s", n.ID())
		}
	})
}

// TestSimAllStopped: all nodes are stopped, or lose power, and are started again
// in any order: the same cluster, with what it held.
func TestSimAllStopped(t *testing.T) {
	for _, end := range []string{"stop", "crash"} {
		t.Run(end, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 5)
				c.Settle()
				for k := range 50 {
					sim.PutTestValue(c, k%5, fmt.Sprint("key", k), k)
				}
				s, err := c.Node(0).DB().Status(ctx)
				require.NoError(c.T, err)
				for i := range 5 {
					if end == "stop" {
						c.Stop(i)
					} else {
						c.Crash(i)
					}
				}
				time.Sleep(time.Minute)
				for _, i := range []int{3, 1, 4, 0, 2} {
					c.Restart(i)
				}
				c.Settle()
				after, err := c.Node(4).DB().Status(ctx)
				require.NoError(c.T, err)
				require.Equal(c.T, s.Epoch, after.Epoch)
				for k := range 50 {
					sim.RequireTestValue(c, (k+1)%5, fmt.Sprint("key", k), k)
				}
				c.Check()
			})
		})
	}
}
