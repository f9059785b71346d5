package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

func TestAdministration(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5}, func(t *testing.T, c *kvtest.Cluster) {
		cl, db := c.Client(nil, 3), c.Node(0).DB()
		k := keyAt(cl.Ring(), 4)
		version := put(t, cl, k, "v", kvstore.All)
		change := kvstore.Change{Weights: map[string]float64{"n0": 2}}
		plan, err := cl.Plan(ctx, change)
		require.NoError(t, err)
		want, _ := db.Plan(ctx, change)
		require.Equal(t, want.Moves, plan.Moves)
		require.Equal(t, "n1", collect(t, cl.Node("n0").Repair(ctx, kvstore.RepairWith("n1")))[0].Node)
		require.NoError(t, cl.Node("n1").Checkpoint(ctx, "/copy"))
		require.Error(t, cl.Node("n1").Backup(ctx, "/copy"), "it is there already")
		require.NoError(t, cl.Node("n2").Backup(ctx, "/copy"))
		require.ErrorIs(t, cl.Node("nobody").Leave(ctx), kvstore.ErrInvalid)
		require.ErrorIs(t, errOf(cl.Node("").ForceRecoverWithDataLoss(ctx, "n1")), kvstore.ErrInvalid)
		for p, err := range cl.Change(ctx, kvstore.Change{Add: []ring.Node{{ID: "never"}}}) {
			require.NoError(t, err)
			require.Contains(t, p.Waiting, "never")
			break
		}
		require.NoError(t, cl.AbortChange(ctx))

		c.Stop(4)
		e, err := cl.Explain(ctx, k)
		require.NoError(t, err)
		require.Error(t, e.Replicas[0].Err)
		require.True(t, e.Replicas[1].Version.Equal(version))
		require.ErrorIs(t, cl.Node("n4").Leave(ctx), kvstore.ErrUnavailable)
		require.NoError(t, cl.Remove(ctx, "n4"))
		require.NotEmpty(t, collect(t, cl.Change(ctx, change)))
		underLoad(t, cl, 1, func() { require.NoError(t, cl.Node("").Leave(ctx)) })
		c.Stop(3)
		s, err := cl.Status(ctx)
		require.NoError(t, err)
		require.Len(t, s.Members, 3)
		require.EqualValues(t, 2, s.Members[0].Weight)
	})
}

func TestNodeThatIsNotReady(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 2, Stopped: true}, func(c *kvtest.Cluster) {
		c.Restart(1)
		cl := c.Client(nil, 1)
		s, err := cl.Status(ctx)
		require.NoError(c.T, err)
		require.Contains(c.T, s.Advice, "no seed answers")
		require.NotEmpty(c.T, s.Problems)
		require.Equal(c.T, kvstore.Status{NodeID: "n1", Cluster: "kvstore", Advice: s.Advice, Problems: s.Problems}, s)
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		requireFailure(c.T, cl.Delete(short, "k"), kvstore.ErrNotReady, kvstore.NotApplied)
		require.ErrorIs(c.T, cl.Ready(short), kvstore.ErrNotReady)
		c.Restart(0)
		require.NoError(c.T, cl.Ready(ctx))
		put(c.T, cl, "k", "v")
	})
}

func TestMemberIsPreferredAmongSeeds(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		asked := func(seeds ...int) string {
			cl := c.Client(nil, seeds...)
			defer cl.Close()
			s, err := cl.Status(ctx)
			require.NoError(t, err)
			require.Equal(t, s.NodeID, cl.Node("").ID())
			return s.NodeID
		}
		require.NoError(t, c.Node(3).DB().Leave(ctx))
		for range 5 {
			require.Equal(t, []string{"n2", "n2", "n3"}, []string{asked(3, 2), asked(2, 3), asked(3)})
		}

		// The survivor is not ready either.
		for i := range 3 {
			c.Stop(i)
		}
		c.LoseDisk(0)
		c.Restart(0)
		c.Restart(2)
		for range 5 {
			require.Equal(t, []string{"n2", "n2", "n0"}, []string{asked(0, 3, 2), asked(2, 3, 0), asked(0)})
		}
	})
}

func TestAwaitSafeToStop(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil, 0)
		await := func(id string) error {
			ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
			defer cancel()
			return cl.Node(id).AwaitSafeToStop(ctx)
		}
		put(t, cl, "key", "v", kvstore.All)
		require.NoError(t, await("n1"))
		require.ErrorIs(t, await("nobody"), kvstore.ErrInvalid)

		c.Crash(3)
		require.NoError(t, await("n3"), "the others say that they can do without it")
		err := await("n1")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "n3 does not answer")

		collect(t, cl.Change(ctx, kvstore.Change{Remove: []string{"n3"}, KeepReplicas: true}))
		require.NoError(t, await("n1"))
		for _, err = range cl.Node("n1").Change(ctx, kvstore.Change{Remove: []string{"n1"}, KeepReplicas: true}) {
		}
		require.ErrorIs(t, err, kvstore.ErrInvalid)
	})
}
