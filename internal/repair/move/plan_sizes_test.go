package move

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/lsm"
)

// A group that is larger than the sample counts in full, without its overwritten values.
func TestSizeOfLargeGroup(t *testing.T) {
	const keys, valueBytes, limit = 1000, 2000, 200_000
	tree, err := lsm.Open(t.TempDir(), &lsm.Options{Sync: lsm.SyncNever})
	require.NoError(t, err)
	defer tree.Close()
	for range 2 {
		require.NoError(t, tree.Flush())
		for i := range keys {
			require.NoError(t, tree.Put([]byte(group.Key("tenant", fmt.Sprint(i))), make([]byte, valueBytes)))
		}
	}
	s := rangeSizeSampler{engine: tree, budget: limit}
	for _, when := range []string{"within the budget", "after the budget is used up"} {
		size, err := s.estimateBytes(t.Context(), 0, math.MaxUint64, limit)
		require.NoError(t, err)
		require.InEpsilon(t, keys*valueBytes, size, 0.15, when)
		require.InDelta(t, 0, s.budget, 2*valueBytes, when)
	}
}
