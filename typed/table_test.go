package typed

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestTableAgainstAMap fills and empties a table in turns, before and after it is shared.
func TestTableAgainstAMap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	table, want := newMirrorTable[int](), map[string]*entry[int]{}
	for step := range 4000 {
		if step == 500 {
			table.shared = true
		}
		name, filling := fmt.Sprint(random.IntN(50)), step/200%2 == 0
		before, slots := table, len(table.slots)
		if (random.IntN(10) > 0) == filling {
			want[name] = &entry[int]{value: step}
			table.set(name, want[name])
		} else {
			delete(want, name)
			table = table.removeAndCompact(name)
		}
		require.Equal(t, want[name], table.get(name))
		require.Equal(t, want, maps.Collect(table.all))
		require.LessOrEqual(t, len(table.slots), 2*len(want), "deleted names are kept")
		require.Equal(t, step >= 500, table.shared)
		if table.shared {
			require.Len(t, before.slots, slots, "readers would see the map change")
		}
	}
}
