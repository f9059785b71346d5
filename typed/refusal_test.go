package typed_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

func TestMirrorStartsAndFollowsDespiteFullLimit(t *testing.T) {
	sim.RunWhenReady(t, sim.LimitCalls(1), func(t *testing.T, c *kvtest.Cluster) {
		for i, kv := range sim.LimitedKVs(c, 1) {
			put(t, c.Node(0).DB(), "a", fmt.Sprint(i))
			free := kv.Fill()
			_, err := kv.Get(t.Context(), limits.Key("a"))
			require.ErrorIs(t, err, kvstore.ErrOverloaded)
			m, err := typed.NewMirror[int](t.Context(), kv.KV, nil, limits)
			require.NoError(t, err)
			defer m.Close()
			require.Equal(t, map[string]int{"a": i}, fresh(m))
			put(t, c.Node(0).DB(), "a", "9")
			require.Equal(t, map[string]int{"a": 9}, fresh(m))
			require.NoError(t, m.Err())
			free()
		}
	})
}
