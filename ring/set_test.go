package ring

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSet holds sets, also short and nil ones, against lists of partitions.
func TestSet(t *testing.T) {
	draw := rand.New(rand.NewPCG(1, 2))
	for _, q := range []int{1, 4, 64} {
		r, err := New(q, 1, []Node{{ID: "a", Weight: 1}})
		require.NoError(t, err)
		where := func(keep func(p uint32) bool) (list []uint32) {
			for p := range uint32(q) {
				if keep(p) {
					list = append(list, p)
				}
			}
			return list
		}
		for range 200 {
			short := draw.IntN(q/8 + 2)
			a := where(func(uint32) bool { return draw.IntN(3) == 0 })
			b := where(func(p uint32) bool { return int(p/8) < short && draw.IntN(3) == 0 })
			s, u := r.NewSet(a...), r.NewSet(b...)
			u = u[:min(short, len(u))]
			both := where(func(p uint32) bool { return slices.Contains(a, p) && slices.Contains(b, p) })
			require.Equal(t, both, s.Intersect(u).List())
			require.Equal(t, both, u.Intersect(s).List())
			require.Equal(t, both != nil, s.Overlaps(u))
			require.Equal(t, where(func(p uint32) bool { return slices.Contains(a, p) && !slices.Contains(b, p) }), s.Without(u).List())
			either := where(func(p uint32) bool { return slices.Contains(a, p) || slices.Contains(b, p) })
			require.Equal(t, either, s.Union(u).List())
			require.Equal(t, either, u.Union(s).List())
			require.Equal(t, a, Set(nil).Union(s).List())
			require.Equal(t, b, r.Select(u.Has).List())
			require.Equal(t, a, s.List(), "it is unchanged")
			require.Equal(t, len(a), s.Len())
			require.False(t, s.Has(-1) || s.Has(q+8))
		}
	}
}
