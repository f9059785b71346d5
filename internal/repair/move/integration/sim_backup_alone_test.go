//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimBackupOfFirstNode: a member is put back from a backup of the time when it was alone.
// Nobody remembers its stamps, yet it finds that it has lost data.
func TestSimBackupOfFirstNode(t *testing.T) {
	withData(t, &kvtest.Options{Nodes: 1, Spares: 2}, func(c *kvtest.Cluster) {
		backup := c.Node(0).Disk().CrashSynced()
		c.Restart(1)
		c.Restart(2)
		sim.AwaitStableMembership(c)
		time.Sleep(10 * time.Second)
		sim.PutTestValue(c, 0, "later", 1)
		sim.AwaitConvergence(c, time.Minute)
		for i := range 3 {
			c.Stop(i)
		}
		c.PutDisk(0, backup)
		c.Restart(0)
		sim.PutTestValue(c, 0, "alone", 1)
		time.Sleep(time.Minute) // its horizon passes "later"
		c.Restart(1)
		c.Restart(2)
		sim.AwaitStableMembership(c)
		time.Sleep(2 * time.Minute)
		sim.RequireTestValue(c, 1, "later", 1, kvstore.All)
		require.Contains(c.T, sim.LocalRecords(c, 0), "later")
	})
}
