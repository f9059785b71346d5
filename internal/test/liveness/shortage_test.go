//go:build system || invariants

package liveness

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// exhaustDescriptors keeps the nodes from opening files, and writes until their open files are full.
func exhaustDescriptors(c *kvtest.Cluster, nodes ...int) {
	for _, i := range nodes {
		c.FailDisk(i, kvtest.DiskNoDescriptors)
	}
	l := newLedger(c.Seed)
	for _, size := range []int{valueBytes, 1} {
		for range 400 {
			_, _ = c.Node(0).DB().Put(c.T.Context(), l.NewKey(), []byte(l.newValue()[:size])) // It may fail in any way.
			time.Sleep(20 * time.Millisecond)
		}
	}
}

func withMinimumMemory() *kvtest.Options {
	return &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = memoryBytes }}
}

func TestSimNodeWithoutDescriptorsForwards(t *testing.T) {
	sim.RunWhenReady(t, withMinimumMemory(), func(t *testing.T, c *kvtest.Cluster) {
		exhaustDescriptors(c, 0)
		db := c.Node(0).DB()
		require.Error(t, db.Health(t.Context()))
		for i := range 20 {
			_, err := db.Put(t.Context(), fmt.Sprint(i), value)
			require.NoError(t, err)
			time.Sleep(time.Second)
		}
	})
}

func TestSimAllWithoutDescriptorsFailAtOnce(t *testing.T) {
	sim.RunWhenReady(t, withMinimumMemory(), func(t *testing.T, c *kvtest.Cluster) {
		exhaustDescriptors(c, 0, 1, 2)
		began := c.Now()
		_, err := c.Node(0).DB().Put(t.Context(), "k", value)
		require.ErrorIs(t, err, kvstore.ErrOverloaded)
		require.ErrorContains(t, err, "file descriptor")
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		require.Less(t, c.Now()-began, 100*time.Millisecond)
	})
}

// No put reaches a disk, because no node can issue a timestamp.
func TestSimStatusNamesNodesOverQuota(t *testing.T) {
	for _, nodes := range [][]int{{0}, {0, 1, 2}} {
		t.Run(fmt.Sprint(len(nodes)), func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: len(nodes)}, func(t *testing.T, c *kvtest.Cluster) {
				isListed := func() bool {
					isNoWrites := func(p kvstore.Problem) bool { return p.Condition == "no-writes" && p.Member == "n0" }
					return slices.ContainsFunc(sim.Status(c, 0).Problems, isNoWrites)
				}
				for range 4 {
					failDisks(c, kvtest.DiskOverQuota, nodes...)
				}
				require.True(t, isListed())
				failDisks(c, kvtest.DiskHealthy, nodes...)
				sim.WaitUntil(c, 15*time.Second, "the problem ends", func() bool { return !isListed() })
			})
		})
	}
}
