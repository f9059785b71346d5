package ring

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Another N gives a valid layout, and exactly the partitions with other owners count as changed.
func TestResize(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, n := drawNodes(t, 1), rapid.IntRange(1, 5).Draw(t, "to")
		r, err := New(32, rapid.IntRange(1, 5).Draw(t, "from"), nodes)
		require.NoError(t, err)
		next, report, err := Resize(r, nodes, n)
		require.NoError(t, err)
		require.Equal(t, n, next.N())
		checkLayout(t, next)
		gained := 0
		for p := range 32 {
			require.Equal(t, slices.Equal(r.Owners(p), next.Owners(p)), next.Changed(p) == 1)
			for _, i := range next.Owners(p) {
				if !slices.Contains(r.Owners(p), i) {
					gained++
				}
			}
		}
		require.Equal(t, gained, gains(report))
	})
}

func TestResizeCopiesOnlyNewReplicas(t *testing.T) {
	r, err := New(256, 3, named(8, 1))
	require.NoError(t, err)
	for n := 1; n <= 5; n++ {
		_, report, err := Resize(r, r.Nodes(), n)
		require.NoError(t, err)
		require.Equal(t, 256*max(n-3, 0), gains(report), "to %d", n)
	}
	for _, n := range []int{-1, 0, MaxReplicas + 1} {
		_, _, err := Resize(r, r.Nodes(), n)
		require.Error(t, err)
	}
}
