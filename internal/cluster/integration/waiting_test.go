//go:build system || invariants

package integration_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/kvtest"
)

// TestSimAdviceLostDisk: a node with an empty disk is told to wait for its place, and waiting
// helps. Nothing that it is told would form another cluster.
func TestSimAdviceLostDisk(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		sim.PutTestValue(c, 0, "k", 1)
		c.Settle()
		sim.RestartWithEmptyDisk(c, 1)
		said := map[string]bool{}
		for began := c.Now(); c.Now()-began < time.Minute; time.Sleep(100 * time.Millisecond) {
			soon, cancel := context.WithTimeout(ctx, time.Millisecond)
			err := c.Node(1).DB().Ready(soon)
			cancel()
			if err == nil {
				break
			}
			require.ErrorIs(c.T, err, kvstore.ErrNotReady)
			said[err.Error()] = true
			for _, wrong := range []string{"Bootstrap", "empty directory", "another id", "one node must"} {
				require.NotContains(c.T, err.Error(), wrong)
			}
		}
		require.True(c.T, anyContains(said, "if that directory is lost, wait") || anyContains(said, "declared the old node dead"), "%v", said)
		require.NoError(c.T, sim.TryAwaitReady(c, 1))
		sim.RequireTestValue(c, 1, "k", 1, kvstore.Quorum)
	})
}

// TestSimAdviceTakenName: a node with the name of one that runs is told so in the end.
func TestSimAdviceTakenName(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		if i == 3 {
			o.NodeID = "n1"
		}
	}}, func(c *kvtest.Cluster) {
		for i := range 3 {
			c.Restart(i)
		}
		sim.AwaitFirstNodesJoined(c, 3)
		c.Restart(3)
		err := sim.TryAwaitReady(c, 3)
		require.ErrorIs(c.T, err, topology.ErrNameTaken)
		require.ErrorContains(c.T, err, "choose another Options.NodeID")
	})
}

// TestAdviceDirectory: what a directory is told to be opened with opens it.
func TestAdviceDirectory(t *testing.T) {
	dir := t.TempDir()
	db, err := kvstore.Open(dir, nil)
	require.NoError(t, err)
	launch.AwaitReady(t, db)
	s, err := db.Status(ctx)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	_, err = kvstore.Open(dir, &kvstore.Options{NodeID: "n1"})
	require.ErrorIs(t, err, kvstore.ErrIncompatible)
	require.ErrorContains(t, err, "leave NodeID out")
	require.ErrorContains(t, err, s.NodeID)
	for _, id := range []string{"", s.NodeID} {
		db, err := kvstore.Open(dir, &kvstore.Options{NodeID: id, Listen: "127.0.0.1:0"})
		require.NoError(t, err)
		launch.AwaitReady(t, db)
		require.NoError(t, db.Close())
	}
	_, err = kvstore.Open(dir, &kvstore.Options{Cluster: "other"})
	require.ErrorContains(t, err, `belongs to cluster "kvstore"`)
}

func anyContains(said map[string]bool, text string) bool {
	for s := range said {
		if strings.Contains(s, text) {
			return true
		}
	}
	return false
}
