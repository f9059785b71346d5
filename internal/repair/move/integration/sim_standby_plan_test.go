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

func TestSimPlanCountsOnStandbys(t *testing.T) {
	for name, isDead := range map[string]bool{"a live owner": false, "a dead owner": true} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Spares: 1, Configure: func(_ int, o *kvstore.Options) {
				o.Owners, o.Persistent, o.Partitions = 3, true, 16
				o.Bootstrap, o.Seeds, o.Expect = false, []string{"n0:1", "n1:1", "n2:1"}, 3
			}}, func(c *kvtest.Cluster) {
				c.Settle()
				db, change := c.Node(0).DB(), kvstore.Change{Remove: []string{"n1"}, KeepReplicas: true}
				_, err := db.Plan(ctx, change)
				require.ErrorIs(c.T, err, kvstore.ErrInvalid, "without a standby")

				c.Restart(3)
				c.Settle()
				if isDead {
					c.Crash(1)
				}
				time.Sleep(30 * time.Second)
				plan, err := db.Plan(ctx, change)
				require.NoError(c.T, err)
				require.Equal(c.T, 3, plan.Replicas)
				require.Len(c.T, plan.Moves, 16)
				for _, err := range db.Change(ctx, change) {
					require.NoError(c.T, err)
				}
				after := sim.Status(c, 0)
				require.Zero(c.T, after.MissingReplicas)
				for _, m := range after.Members {
					require.Contains(c.T, plan.Members, kvstore.PlannedMember{ID: m.ID, Before: map[bool]int{true: 16}[m.ID != "n3"], After: m.Partitions})
				}
			})
		})
	}
}
