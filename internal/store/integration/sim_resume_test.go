//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimResumeAfterFailedLog fails the disks of all nodes. They report that while it lasts, and then resume by themselves.
func TestSimResumeAfterFailedLog(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, fault := range []kvtest.DiskFault{kvtest.DiskFailedSyncs, kvtest.DiskReadOnly, kvtest.DiskFailed} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprint(fault, " at ", nodes), func(t *testing.T) {
				sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Stall: 2 * time.Minute}, func(c *kvtest.Cluster) {
					resumeAfterFailedLog(c, nodes, fault)
				})
			})
		}
	}
}

func resumeAfterFailedLog(c *kvtest.Cluster, nodes int, fault kvtest.DiskFault) {
	sim.AwaitMembers(c, nodes)
	c.Settle()
	db := c.Node(0).DB()
	_, err := db.Put(ctx, "before", nil, kvstore.All)
	require.NoError(c.T, err)
	time.Sleep(time.Second)
	for i := range nodes {
		c.FailDisk(i, fault)
	}
	_, err = db.Put(ctx, "unknown", nil)
	require.Error(c.T, err)
	time.Sleep(time.Minute)

	_, err = db.Put(ctx, "refused", nil)
	require.ErrorIs(c.T, err, kvstore.ErrReadOnly)
	require.NotErrorIs(c.T, err, errs.Uncertain)
	require.NotRegexp(c.T, "reopen|restart", err.Error())
	if nodes == 1 {
		require.ErrorContains(c.T, db.Health(ctx), "takes no writes")
	}
	status, err := db.Status(ctx)
	require.NoError(c.T, err)
	require.True(c.T, status.Members[0].RefusesWrites)
	require.NotErrorIs(c.T, db.Ready(ctx), kvstore.ErrReopen, "/livez would fail")

	for i := range nodes {
		c.FailDisk(i, kvtest.DiskHealthy)
	}
	time.Sleep(15 * time.Second)
	_, err = db.Put(ctx, "after", nil, kvstore.All)
	require.NoError(c.T, err)
	require.NoError(c.T, db.Health(ctx))
	time.Sleep(time.Minute)
	status, err = db.Status(ctx)
	require.NoError(c.T, err)
	require.False(c.T, status.Members[0].RefusesWrites)

	for i := range nodes {
		c.Crash(i)
	}
	for i := range nodes {
		c.Restart(i)
	}
	c.Settle()
	for key, want := range map[string]error{"before": nil, "refused": kvstore.ErrNotFound, "after": nil} {
		_, err := c.Node(0).DB().Get(ctx, key, kvstore.All)
		require.ErrorIs(c.T, err, want, key)
	}
}

// TestSimDiskFaultWhileJoining: a new node becomes ready once its disk works again.
func TestSimDiskFaultWhileJoining(t *testing.T) {
	effort.SkipInQuickRun(t)
	for fault := kvtest.DiskReadOnly; fault <= kvtest.DiskHung; fault++ {
		t.Run(fault.String(), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 3, Spares: 1, Stall: 2 * time.Minute}, func(c *kvtest.Cluster) {
				c.Settle()
				c.Partition([]int{3})
				c.Restart(3)
				time.Sleep(time.Millisecond) // The node prepares its next log segment.
				c.FailDisk(3, fault)
				c.Heal()
				time.Sleep(30 * time.Second)
				c.FailDisk(3, kvtest.DiskHealthy)
				sim.AwaitMembers(c, 4)
				c.Settle()
				require.NoError(c.T, c.Node(3).DB().Health(ctx))
			})
		})
	}
}
