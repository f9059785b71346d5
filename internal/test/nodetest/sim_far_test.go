//go:build system || invariants

package nodetest

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// wholeUnderTrickle starts a node while clients put five keys a second, and gives the time until there are so
// many members, and none lacks data.
func wholeUnderTrickle(c *kvtest.Cluster, node, members int) time.Duration {
	ctx, cancel := context.WithCancel(c.T.Context())
	defer cancel()
	db, began := c.Node(0).DB(), time.Now()
	go func() {
		for i := 0; run.Pause(ctx, 200*time.Millisecond) == nil; i++ {
			_, _ = db.Put(ctx, fmt.Sprint("seen", i), nil)
		}
	}()
	c.Restart(node)
	for lacks := func(m kvstore.MemberStatus) bool { return m.Lacking > 0 }; time.Since(began) < time.Minute; time.Sleep(100 * time.Millisecond) {
		s, err := db.Status(ctx)
		if err == nil && s.Change == nil && len(s.Members) == members && !slices.ContainsFunc(s.Members, lacks) {
			break
		}
	}
	return time.Since(began)
}

func threeRegions(node int) int { return node % 3 }

// TestSimFarScan: a scan takes some round trips for each page, not one for each change of owners.
func TestSimFarScan(t *testing.T) {
	effort.SkipInQuickRun(t)
	zones := func(i int, o *kvstore.Options) { o.Zone, o.Partitions = fmt.Sprint("zone", threeRegions(i)), 4096 }
	sim.RunAcrossSites(t, kvtest.Options{Nodes: 6, Configure: zones}, threeRegions, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 100, 1000, kvstore.All)
		for name, kv := range map[string]kvstore.KV{"node": c.Node(0).DB(), "client": c.Client(nil, 0)} {
			began, keys := time.Now(), map[string]int{}
			for it, err := range kv.Scan(c.T.Context()) {
				require.NoError(c.T, err)
				keys[it.Key]++
				require.Equal(c.T, 1, keys[it.Key])
			}
			require.Len(c.T, keys, 100, name)
			require.Less(c.T, time.Since(began), 3*time.Second, name)
		}
	})
}

// TestSimScanAheadIsBounded: pages stay small although groups of large values lie among empty partitions.
func TestSimScanAheadIsBounded(t *testing.T) {
	effort.SkipInQuickRun(t)
	const groups, each, size = 8, 12, 100 << 10
	partitions := func(_ int, o *kvstore.Options) { o.Partitions = 256 }
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 6, Configure: partitions}, func(c *kvtest.Cluster) {
		c.Settle()
		db, keys := c.Node(0).DB(), map[string]int{}
		for i := range groups * each {
			_, err := db.Put(c.T.Context(), kvstore.Group(fmt.Sprint("g", i%groups)).Key(fmt.Sprint(i)), make([]byte, size))
			require.NoError(c.T, err)
		}
		for page, err := range db.Pages(c.T.Context(), 0) {
			require.NoError(c.T, err)
			require.Less(c.T, len(page.Items)*size, 3<<20)
			for _, it := range page.Items {
				keys[it.Key]++
				require.Equal(c.T, 1, keys[it.Key])
			}
		}
		require.Len(c.T, keys, groups*each)
	})
}

// TestSimFarHints: 10 MB of hints do not wait for a round trip after each message.
func TestSimFarHints(t *testing.T) {
	effort.SkipInQuickRun(t)
	zones := func(i int, o *kvstore.Options) { o.Zone, o.Partitions = fmt.Sprint("zone", threeRegions(i)), 64 }
	sim.RunAcrossSites(t, kvtest.Options{Nodes: 3, Configure: zones}, threeRegions, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 10, 1000, kvstore.All)
		c.Stop(2)
		sim.PutIncompressible(c, 2500, 4000, kvstore.Quorum)
		require.Less(c.T, wholeUnderTrickle(c, 2, 3), 5*time.Second)
		m := c.Node(0).DB().Metrics()
		require.GreaterOrEqual(c.T, m.HintsDelivered, uint64(2500))
		require.LessOrEqual(c.T, m.HintsDelivered, m.HintsKept, "none was sent twice")
	})
}

// TestSimFarJoin: a joiner's pages do not wait one by one for the old owners in the other data centre.
func TestSimFarJoin(t *testing.T) {
	effort.SkipInQuickRun(t)
	centre := func(node int) int { return min(node/3, 1) }
	centres := func(i int, o *kvstore.Options) {
		o.DataCenter, o.Read, o.Write, o.Partitions = fmt.Sprint("centre", centre(i)), kvstore.LocalQuorum, kvstore.LocalQuorum, 4
	}
	sim.RunAcrossSites(t, kvtest.Options{Nodes: 6, Spares: 1, Configure: centres}, centre, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 2800, 4000, kvstore.All)
		time.Sleep(90 * time.Second)
		took := wholeUnderTrickle(c, 6, 7)
		c.T.Logf("the join took %v", took)
		require.Less(c.T, took, 5*time.Second)
		require.Greater(c.T, c.Node(6).DB().Metrics().MovedInBytes, uint64(8e6))
	})
}
