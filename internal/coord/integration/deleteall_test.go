//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A fullDuringApply KV has a full limit of calls during each Apply.
type fullDuringApply struct{ sim.LimitedKV }

func (f fullDuringApply) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	defer f.Fill()()
	return f.KV.Apply(ctx, b, opts...)
}

func TestDeleteAllThatHasBegunIsNotRefusedByItsOwnProcess(t *testing.T) {
	sim.RunWhenReady(t, sim.LimitCalls(1), func(t *testing.T, c *kvtest.Cluster) {
		const g = kvstore.Group("g")
		for _, kv := range sim.LimitedKVs(c, 1)[:2] {
			var b kvstore.Batch
			for i := range 250 {
				b.Put(g.Key(fmt.Sprint(i)), []byte("v"))
			}
			require.NoError(t, kv.Apply(t.Context(), &b))
			free := kv.Fill()
			require.ErrorIs(t, g.DeleteAll(t.Context(), kv), kvstore.ErrOverloaded)
			free()
			require.NoError(t, g.DeleteAll(t.Context(), fullDuringApply{kv}))
			for it, err := range kv.Scan(t.Context(), g) {
				t.Fatal("the group is not empty:", it.Key, err)
			}
		}
	})
}
