//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// withoutHints gives a node a WAL buffer of 1 MiB and no space for hints, so that missed writes need anti-entropy, which
// takes seconds.
func withoutHints(_ int, o *kvstore.Options) {
	o.MemoryBytes = 16 << 20
	o.HintBytes = 1
	o.Partitions = 32
}

func runWithoutHints(t *testing.T, nodes int, scenario func(c *kvtest.Cluster)) {
	sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Stall: time.Hour, Configure: withoutHints}, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(20 * time.Second)
		scenario(c)
	})
}

// overload makes the slow nodes refuse writes that node 0 stores.
func overload(c *kvtest.Cluster, slow ...int) {
	var keys []string
	for i := 0; len(keys) < 50*max(len(c.Nodes()), 3); i++ {
		if key := fmt.Sprint("doc/", i); slices.Contains(sim.OwnersOf(c, key), 0) {
			keys = append(keys, key)
		}
	}
	for _, i := range slow {
		c.SlowDisk(i, time.Second)
	}
	for _, key := range keys {
		_, err := c.Node(0).DB().Put(ctx, key, randomBytes[:24_000], kvstore.One)
		require.NoError(c.T, err)
	}
	time.Sleep(time.Second)
	for _, i := range slow {
		c.SlowDisk(i, 0)
	}
}

func countBehind(c *kvtest.Cluster) (behind int) {
	for _, n := range c.Running() {
		if n.DB().Metrics().NeedExchange > 0 {
			behind++
		}
	}
	return behind
}

// awaitBehind waits until at least n nodes know that they have missed writes.
func awaitBehind(c *kvtest.Cluster, n int) {
	for began := time.Now(); countBehind(c) < n; time.Sleep(10 * time.Millisecond) {
		require.Less(c.T, time.Since(began), time.Minute, "only %d nodes have missed writes", countBehind(c))
	}
}

func isAboutMissedWrites(err error) bool {
	return err != nil && (strings.Contains(err.Error(), "missed writes") || strings.Contains(err.Error(), "lacks data"))
}

// requireHalfReadyUntilCaughtUp probes all nodes until none is behind.
func requireHalfReadyUntilCaughtUp(c *kvtest.Cluster) {
	for began := time.Now(); countBehind(c) > 0; time.Sleep(200 * time.Millisecond) {
		require.Less(c.T, time.Since(began), 5*time.Minute)
		failures := make([]error, len(c.Nodes()))
		var probes sync.WaitGroup
		for i, n := range c.Nodes() {
			probes.Go(func() { failures[i] = n.DB().Health(ctx) })
		}
		probes.Wait()
		failures = slices.DeleteFunc(failures, func(err error) bool { return !isAboutMissedWrites(err) })
		require.LessOrEqual(c.T, 2*len(failures), len(c.Nodes()), errors.Join(failures...))
	}
}

func requireUnready(c *kvtest.Cluster, nodes ...int) {
	for _, i := range nodes {
		err := c.Node(i).DB().Health(ctx)
		require.True(c.T, isAboutMissedWrites(err), "node %d: %v", i, err)
	}
}

func TestSimOverloadLeavesHalfOfTheNodesReady(t *testing.T) {
	for _, nodes := range []int{3, 5, 9} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			runWithoutHints(t, nodes, func(c *kvtest.Cluster) {
				overload(c, []int{1, 2, 3, 4, 5, 6, 7, 8}[:nodes-1]...)
				awaitBehind(c, nodes/2+1)
				requireHalfReadyUntilCaughtUp(c)
			})
		})
	}
}

func TestSimOneOverloadedNodeIsUnready(t *testing.T) {
	for _, nodes := range []int{2, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			runWithoutHints(t, nodes, func(c *kvtest.Cluster) {
				overload(c, 1)
				awaitBehind(c, 1)
				requireUnready(c, 1)
				require.NoError(c.T, c.Node(0).DB().Health(ctx))
			})
		})
	}
}

// absences holds ways in which nodes 1 and 2 miss the writes of node 0.
var absences = []struct {
	name       string
	begin, end func(c *kvtest.Cluster)
}{
	{"down", func(c *kvtest.Cluster) {
		c.Stop(1)
		c.Crash(2)
	}, func(c *kvtest.Cluster) {
		c.Restart(1)
		c.Restart(2)
		c.Ready()
	}},
	{"cut off", func(c *kvtest.Cluster) { c.Partition([]int{0}, []int{1}, []int{2}) }, (*kvtest.Cluster).Heal},
	{"cut off together", func(c *kvtest.Cluster) { c.Partition([]int{0}, []int{1, 2}) }, (*kvtest.Cluster).Heal},
	{"frozen", func(c *kvtest.Cluster) {
		c.Freeze(1, 30*time.Second)
		c.Freeze(2, 30*time.Second)
	}, func(*kvtest.Cluster) {}},
}

func missWriteDuring(c *kvtest.Cluster, begin, end func(c *kvtest.Cluster)) {
	begin(c)
	time.Sleep(15 * time.Second)
	_, err := c.Node(0).DB().Put(ctx, "key", []byte("value"), kvstore.One)
	require.NoError(c.T, err)
	time.Sleep(5 * time.Second)
	end(c)
}

func TestSimReturningNodesStayUnreadyBesideACompleteOne(t *testing.T) {
	for _, absence := range absences {
		t.Run(absence.name, func(t *testing.T) {
			runWithoutHints(t, 3, func(c *kvtest.Cluster) {
				missWriteDuring(c, absence.begin, absence.end)
				awaitBehind(c, 2)
				for ; countBehind(c) == 2; time.Sleep(200 * time.Millisecond) {
					for _, i := range []int{1, 2} {
						err := c.Node(i).DB().Health(ctx)
						require.True(c.T, err != nil || c.Node(i).DB().Metrics().NeedExchange == 0, "node %d", i)
					}
				}
			})
		})
	}
}

func TestSimAbsenceEndsWithoutProbes(t *testing.T) {
	for _, absence := range absences {
		t.Run(absence.name, func(t *testing.T) {
			runWithoutHints(t, 3, func(c *kvtest.Cluster) {
				missWriteDuring(c, absence.begin, absence.end)
				time.Sleep(time.Minute)
				overload(c, 1, 2)
				awaitBehind(c, 2)
				requireHalfReadyUntilCaughtUp(c)
			})
		})
	}
}

func TestSimOverloadWhileAnOwnerIsDown(t *testing.T) {
	runWithoutHints(t, 3, func(c *kvtest.Cluster) {
		c.Crash(2)
		time.Sleep(20 * time.Second)
		overload(c, 1)
		awaitBehind(c, 1)
		for range 30 {
			require.NoError(c.T, c.Node(1).DB().Health(ctx))
			time.Sleep(time.Second)
		}
		require.Equal(c.T, 1, countBehind(c))
	})
}

func TestSimLostDataIsUnreadyAfterAnOverload(t *testing.T) {
	runWithoutHints(t, 3, func(c *kvtest.Cluster) {
		overload(c, 1, 2)
		awaitBehind(c, 2)
		db := c.Node(1).DB()
		require.NoError(c.T, db.Health(ctx))
		_, err := probe.MarkPartitionLost(db, "doc/0")
		require.NoError(c.T, err)
		require.ErrorContains(c.T, db.Health(ctx), "lacks data of 1 partitions")
	})
}

func TestSimOverloadRightAfterARollingRestart(t *testing.T) {
	runWithoutHints(t, 3, func(c *kvtest.Cluster) {
		for i := range 3 {
			c.Stop(i)
			time.Sleep(4 * time.Second)
			c.Restart(i)
			sim.AwaitConnections(c)
			sim.WaitUntil(c, time.Minute, "a healthy node", func() bool { return c.Node(i).DB().Health(ctx) == nil })
		}
		overload(c, 1, 2)
		awaitBehind(c, 2)
		requireHalfReadyUntilCaughtUp(c)
	})
}

func TestSimWritesOfAnotherCentreDoNotExcuseAReturningNode(t *testing.T) {
	site := func(node int) int { return node / 3 }
	configure := func(i int, o *kvstore.Options) {
		withoutHints(i, o)
		o.DataCenter = fmt.Sprint("centre", site(i))
		o.Read = kvstore.LocalQuorum
		o.Write = kvstore.LocalQuorum
	}
	sim.RunAcrossSites(t, kvtest.Options{Nodes: 6, Configure: configure}, site, func(c *kvtest.Cluster) {
		c.Partition([]int{0, 1}, []int{2}, []int{3, 4, 5})
		time.Sleep(15 * time.Second)
		for _, i := range []int{0, 3} {
			_, err := c.Node(i).DB().Put(ctx, fmt.Sprint(i), nil)
			require.NoError(c.T, err)
		}
		c.Heal()
		awaitBehind(c, 3)
		requireUnready(c, 2)
		require.NoError(c.T, c.Node(0).DB().Health(ctx))
	})
}
