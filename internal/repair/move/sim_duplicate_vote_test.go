package move_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// TestSimDuplicateHasNoVote: the copy of a running member gets no epoch agreed. With two votes
// under one name, majorities would not intersect.
func TestSimDuplicateHasNoVote(t *testing.T) {
	const duplicate, joiner = 3, 4
	var addr string
	withData(t, &kvtest.Options{Spares: 2, Configure: func(i int, o *kvstore.Options) {
		switch i {
		case duplicate:
			o.NodeID, addr = "n2", o.Listen
		case joiner:
			o.Seeds = []string{addr}
		}
	}}, func(c *kvtest.Cluster) {
		mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n0": 2}})
		c.PutDisk(duplicate, c.Node(2).Disk().CrashSynced())
		c.Restart(duplicate)
		c.Restart(joiner)
		time.Sleep(20 * time.Second)
		require.Len(c.T, shares(c, 0), 3)
		c.Retire(duplicate)
		c.Retire(joiner)
	})
}
