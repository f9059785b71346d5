package memtable

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
)

// TestSort holds views against a plain sort, at the sizes where the method changes.
func TestSort(t *testing.T) {
	all := maps.Clone(spaces)
	all["groups"] = func(r *rand.Rand) uint64 { return r.Uint64N(3)<<62 | r.Uint64()>>32 }
	all["skewed"] = func(r *rand.Rand) uint64 { return r.Uint64() >> r.IntN(64) }
	all["half system"] = func(r *rand.Rand) uint64 { return r.Uint64() | r.Uint64N(2)*base.FirstSystemToken }
	for name, draw := range all {
		for _, n := range []int{0, fewItems, fewItems + 1, manyItems - 1, manyItems, 6000} {
			m, random := newTable(4<<20), rand.New(rand.NewPCG(1, uint64(n)))
			var want []*base.Record
			for i := range n {
				want = append(want, record(draw(random), fmt.Sprint(i), 1, ""))
				m.Apply(want[i])
			}
			slices.SortFunc(want, func(a, b *base.Record) int { return a.Compare(b.Token, b.Key) })
			check := func(v *View, lo uint64) {
				defer v.Close()
				part := slices.DeleteFunc(slices.Clone(want), func(r *base.Record) bool { return r.Token < lo })
				require.Equal(t, len(part), v.Len(), name)
				for i, r := range part {
					require.Equal(t, r.Key, v.At(i).Key, "%s, %d of %d", name, i, n)
				}
			}
			for _, lo := range []uint64{0, 1 << 63, base.FirstSystemToken} {
				check(m.View(lo, math.MaxUint64), lo)
			}
			pauses := 0
			check(m.ImmutableView(func() {
				require.Equal(t, n, m.Count(), "which takes all locks")
				pauses++
			}), 0)
			require.GreaterOrEqual(t, pauses, len(m.shards))
			m.Free()
		}
	}
}
