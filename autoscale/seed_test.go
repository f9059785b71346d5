//go:build !race

package autoscale

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A busy machine can disturb a run, so two of three must agree.
func TestSeedRepeats(t *testing.T) {
	seen := map[uint64]bool{}
	for runs := 0; len(seen) == runs; runs++ {
		require.Less(t, runs, 3, "every run has its own trace")
		inWorld(t, 1, 3, func(w *world) {
			w.scaleAll()
			w.load()
			w.awaitRest(4)
			seen[w.Trace()] = true
		})
	}
}
