package autoscale

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
)

// Only a member without a scaler refuses calls, so the others must learn of it. A scaler then works with a full limit.
func TestShrinksOnlyAfterRefusalsHaveEnded(t *testing.T) {
	inWorld(t, 1, 4, func(w *world) {
		w.policy.ShrinkAfter = 20 * time.Second
		w.tune.set(func(o *kvstore.Options) { o.MaxCalls = 1 })
		for i := range 4 {
			w.Stop(i)
			w.Restart(i)
			w.Settle()
		}
		for i := range 3 {
			w.scale(i)
		}
		free := sim.FillCallLimit(w.Node(3).DB())
		for range 90 {
			_, err := w.Node(3).DB().Get(ctx, "old0")
			require.ErrorIs(w.T, err, kvstore.ErrOverloaded)
			require.Equal(w.T, stepIdle, w.step())
			time.Sleep(time.Second)
		}
		require.Contains(w.T, w.log.get(), "the cluster is overloaded")

		defer free()
		for i := range 3 {
			defer sim.FillCallLimit(w.Node(i).DB())()
		}
		w.scale(3)
		w.awaitCalls(1)
		w.awaitRest(3)
		w.requireCalls(stepStop)
	})
}
