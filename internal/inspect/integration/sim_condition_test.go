//go:build system || invariants

package integration_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// lacking are the members that lack data.
func lacking(s kvstore.Status) string {
	var names []string
	for _, m := range s.Members {
		if m.Lacking > 0 {
			names = append(names, m.ID)
		}
	}
	return strings.Join(names, " ")
}

// TestSimSafeToStop follows what a rolling restart waits for: a member that is away, that
// is back without its disk, that missed writes, that stands still.
func TestSimSafeToStop(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for k := range 50 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", k), k)
		}
		well := func() {
			c.T.Helper()
			require.Eventually(c.T, func() bool { return lacking(sim.Status(c, 0)) == "" }, time.Minute, 100*time.Millisecond)
			for i := range 3 {
				s := sim.Status(c, i)
				require.Zero(c.T, s.AtRisk)
				require.Empty(c.T, sim.IDsUnsafeToStop(s))
			}
		}
		well()

		c.Crash(2)
		s := sim.Status(c, 0) // at once, while gossip takes it for alive
		require.Equal(c.T, "n0 n1", sim.IDsUnsafeToStop(s))
		require.Equal(c.T, 64, s.AtRisk)
		require.Equal(c.T, "n2", lacking(s)) // it may come back with nothing
		sim.PutTestValue(c, 0, "key1", 2)
		c.Restart(2)
		well()

		sim.RestartWithEmptyDisk(c, 2)
		require.Equal(c.T, "n0 n1", sim.IDsUnsafeToStop(sim.Status(c, 0)))
		c.Settle()
		s = sim.Status(c, 1) // ready, and has nothing yet
		require.Equal(c.T, "n2", lacking(s))
		require.Equal(c.T, 64, s.Members[2].Lacking)
		require.Equal(c.T, "n0 n1", sim.IDsUnsafeToStop(s))
		well()

		c.Freeze(1, time.Minute)
		began := c.Now()
		require.Equal(c.T, "n0 n2", sim.IDsUnsafeToStop(sim.Status(c, 0)))
		require.Less(c.T, c.Now()-began, time.Second)
		time.Sleep(time.Minute)
		well()
	})
}

// Where no quorum can be without a member, it may be stopped when the others have everything.
func TestSimSafeToStopFew(t *testing.T) {
	for n := 1; n <= 2; n++ {
		sim.Run(t, 1, &kvtest.Options{Nodes: n}, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, n)
			c.Settle()
			s := sim.Status(c, 0)
			require.Equal(c.T, 64, s.AtRisk)
			require.Empty(c.T, sim.IDsUnsafeToStop(s))
			if n == 2 {
				c.Crash(1)
				require.Equal(c.T, "n0", sim.IDsUnsafeToStop(sim.Status(c, 0)))
				c.Restart(1)
				c.Settle()
				require.Empty(c.T, sim.IDsUnsafeToStop(sim.Status(c, 0)))
			}
		})
	}
}

// Of two members that which has what the other one missed must not be stopped before it has
// brought that there.
func TestSimSafeToStopMissed(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 2}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		c.Crash(1)
		const keys = 200
		for k := range keys {
			_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", k), []byte("v"), kvstore.One)
			require.NoError(c.T, err)
		}
		c.Restart(1)
		for held := 0; held < keys; {
			time.Sleep(10 * time.Millisecond)
			s := sim.Status(c, 0)
			has, err := probe.LocalRecords(c.Node(1).DB())
			require.NoError(c.T, err)
			if held = len(has); held < keys {
				require.Contains(c.T, sim.IDsUnsafeToStop(s), "n0", "n1 has %d keys", held)
			}
		}
		require.Eventually(c.T, func() bool { return sim.IDsUnsafeToStop(sim.Status(c, 0)) == "" }, time.Minute, 100*time.Millisecond)
	})
}

// Each data centre keeps a quorum of its own.
func TestSimSafeToStopCentres(t *testing.T) {
	o := &kvtest.Options{Nodes: 6, Configure: func(i int, o *kvstore.Options) { o.DataCenter = []string{"near", "far"}[i/3] }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 6)
		c.Settle()
		s := sim.Status(c, 0)
		require.Zero(c.T, s.AtRisk)
		require.Empty(c.T, sim.IDsUnsafeToStop(s))
		c.Crash(5)
		s = sim.Status(c, 0)
		require.Equal(c.T, 64, s.AtRisk)
		require.Equal(c.T, "n3 n4", sim.IDsUnsafeToStop(s))
	})
}

// A member that takes no writes is no part of a quorum, though it answers.
func TestSimSafeToStopRefuses(t *testing.T) {
	for name, trouble := range map[string]func(c *kvtest.Cluster){
		"full":  func(c *kvtest.Cluster) { c.Node(1).Disk().SetCapacity(c.Node(1).Disk().Used()) },
		"hangs": func(c *kvtest.Cluster) { c.SlowDisk(1, time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				trouble(c)
				for k := range 100 {
					_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", k), make([]byte, 1000))
					require.NoError(c.T, err)
					time.Sleep(150 * time.Millisecond)
				}
				for _, i := range []int{0, 2} {
					s := sim.Status(c, i)
					require.Equal(c.T, 64, s.AtRisk)
					require.Equal(c.T, "n0 n2", sim.IDsUnsafeToStop(s))
				}
			})
		})
	}
}
