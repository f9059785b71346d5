package ring

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Nodes that join together often go together, so they should not be the only owners of much.
func TestJoinersShareWithOldNodes(t *testing.T) {
	for _, size := range [][2]int{{3, 6}, {3, 9}, {4, 8}, {6, 9}, {6, 12}} {
		for _, zones := range []int{1, 3} {
			var all []Node
			for i := range size[1] {
				all = append(all, Node{ID: fmt.Sprintf("n%02d", i), Zone: fmt.Sprint(i % zones), Weight: 1})
			}
			before, err := New(1024, 3, all[:size[0]])
			require.NoError(t, err)
			after, _, err := Rebalance(before, all)
			require.NoError(t, err)
			onlyNew := after.Select(func(p int) bool { return int(slices.Min(after.Owners(p))) >= size[0] })
			require.LessOrEqual(t, onlyNew.Len(), 1024/8, "%v nodes in %d zones", size, zones)
		}
	}
}

// TestGrownRingIsMixed: in a cluster that has grown by leaps, many nodes take over the load of one that fails.
func TestGrownRingIsMixed(t *testing.T) {
	for _, sizes := range [][]int{{3, 6, 12, 24, 48}, {3, 9, 27}} {
		for _, zones := range []int{1, 3} {
			r, err := New(1024, 3, named(sizes[0], zones))
			require.NoError(t, err)
			for _, n := range sizes[1:] {
				r, _, err = Rebalance(r, named(n, zones))
				require.NoError(t, err)
			}
			for x := range int32(len(r.Nodes())) {
				peers := map[int32]bool{}
				for p := range r.Partitions() {
					if slices.Contains(r.Owners(p), x) {
						for _, y := range r.Owners(p) {
							peers[y] = true
						}
					}
				}
				require.Greater(t, len(peers), 8, "node %d after %v in %d zones", x, sizes, zones)
			}
		}
	}
}
