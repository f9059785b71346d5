package watch

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// TestTellerAgainstAMap gives a teller changes and whole states, in the order of tokens and in none. Its
// events must be just the differences, and its cursor that of a teller which is given the last state alone.
func TestTellerAgainstAMap(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		teller, err := NewStateDiffer[int](wire.KeyFilter{}, "")
		require.NoError(t, err)
		want, got := map[string]uint64{}, map[string]uint64{}
		for range 40 {
			var states []*KeyState[int]
			whole, deletes := random.IntN(4) == 0, random.IntN(10)
			if whole {
				clear(want)
			}
			for _, i := range random.Perm(60)[:random.IntN(60)] {
				s := &KeyState[int]{Key: fmt.Sprint(i)}
				delete(want, s.Key)
				if random.IntN(10) >= deletes {
					s.Hash = ring.Token(fmt.Sprint(i, "=", random.IntN(2)))
					want[s.Key] = s.Hash
				}
				states = append(states, s)
			}
			if random.IntN(4) > 0 {
				slices.SortFunc(states, func(a, b *KeyState[int]) int { return cmp.Compare(ring.Token(a.Key), ring.Token(b.Key)) })
			}
			teller.EmitEvents(Update[int]{States: slices.Values(states), Whole: whole}, func(e Event[int]) bool {
				require.NotEqual(t, got[e.State.Key], e.State.Hash, "seed %d", seed)
				require.Equal(t, e.State.Hash != 0, e.Kind == Stored)
				got[e.State.Key] = e.State.Hash
				return true
			})
			maps.DeleteFunc(got, func(_ string, hash uint64) bool { return hash == 0 })
			require.Equal(t, want, got, "seed %d", seed)
			require.Equal(t, len(want) == 0, teller.CanAcceptSnapshotInParts())
			require.LessOrEqual(t, len(teller.inOrder.items), 2*len(want), "deleted keys are kept")
		}
		resumed, err := NewStateDiffer[int](wire.KeyFilter{}, teller.cursor())
		require.NoError(t, err)
		require.False(t, resumed.CanAcceptSnapshotInParts())
		var last []*KeyState[int]
		for key, hash := range want {
			last = append(last, &KeyState[int]{Key: key, Hash: hash})
		}
		require.True(t, resumed.EmitEvents(Update[int]{States: slices.Values(last), Whole: true}, func(Event[int]) bool { return false }), "seed %d", seed)
	}
}
