package replica_test

import (
	"math/bits"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"example.com/kvstore/replica"
)

// drawNeed draws one that all owners together meet. Its groups may overlap.
func drawNeed(t *rapid.T) (need replica.Need, owners int) {
	owners = rapid.SampledFrom([]int{1, 3, 4, 6, replica.MaxOwners}).Draw(t, "owners")
	need.Count = rapid.IntRange(0, owners).Draw(t, "count")
	for range rapid.IntRange(0, 3).Draw(t, "groups") {
		of := rapid.Uint64Max(1<<owners-1).Draw(t, "of")
		need.Groups = append(need.Groups, replica.Group{Of: of, Count: rapid.IntRange(0, bits.OnesCount64(of)).Draw(t, "count")})
	}
	return need, owners
}

func TestNeedPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		need, owners := drawNeed(t)
		for first := range owners + 1 {
			require.Equal(t, need.Met(1<<first-1), first >= need.Prefix(owners))
		}
		need.Groups = append(need.Groups, replica.Group{Of: 1, Count: 2})
		require.Equal(t, owners, need.Prefix(owners), "it cannot be met")
	})
}

// As the others answer in any order, the rest is met exactly when the whole is.
func TestNeedRest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		need, owners := drawNeed(t)
		have := rapid.Uint64Max(1<<owners-1).Draw(t, "have")
		others := (1<<owners - 1) &^ have &^ rapid.Uint64().Draw(t, "down")
		rest := need.Rest(have, others)
		require.Equal(t, need.Met(have), rest.None())
		var numbers [][2]int // old and new
		for i := range owners {
			if others>>i&1 == 1 {
				numbers = append(numbers, [2]int{i, len(numbers)})
			}
		}
		var answered uint64
		for _, n := range rapid.Permutation(numbers).Draw(t, "order") {
			have, answered = have|1<<n[0], answered|1<<n[1]
			require.Equal(t, need.Met(have), rest.Met(answered))
		}
	})
}
