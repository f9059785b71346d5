package lsm

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/lsm/vfs"
)

func TestEstimatedBytes(t *testing.T) {
	tree := openForGroups(t, vfs.NewMem(1), SyncAlways)
	putUngrouped(t, tree, 500, 2000)
	putGroup(t, tree, "tenant", 0, 1000, 2000)
	lo, hi := group.TokenRange(group.Prefix("tenant"))
	for _, where := range []string{"memtable", "table"} {
		require.InEpsilon(t, 3e6, tree.EstimatedBytes(0, math.MaxUint64), 0.05, where)
		require.InEpsilon(t, 2e6, tree.EstimatedBytes(lo, hi), 0.05, where)
		require.NoError(t, tree.Flush())
	}
	require.NoError(t, tree.DropRange(lo, hi))
	require.Zero(t, tree.EstimatedBytes(lo, hi))
	require.Zero(t, tree.EstimatedBytes(math.MaxUint64, 0))
}
