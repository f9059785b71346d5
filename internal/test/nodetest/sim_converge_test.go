package nodetest

import (
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// diverged counts keys that the owners do not hold alike, whatever hints there are.
func diverged(c *kvtest.Cluster) int {
	c.T.Helper()
	keys := map[string]bool{}
	for _, v := range sim.Differences(c, check.Exchanged) {
		if v.Op.Key != "" {
			keys[v.Op.Key] = true
		}
	}
	return len(keys)
}

// treesAgree has every node compare its hash trees with those of each other owner,
// and again until there is no difference: at once, but for deletes that have not
// reached all owners.
func treesAgree(c *kvtest.Cluster) {
	c.T.Helper()
	for _, n := range c.Nodes() {
		for _, mate := range c.Nodes() {
			for try, agreed := 0, mate == n; !agreed; try++ { // messages may be lost
				require.Less(c.T, try, 30, "%s and %s", n.ID(), mate.ID())
				agreed = true
				for p, err := range n.DB().Repair(ctx, kvstore.RepairWith(mate.ID())) {
					agreed = agreed && err == nil && p.Differed == 0
				}
				if !agreed {
					time.Sleep(sim.SettleEvery)
				}
			}
		}
	}
}
