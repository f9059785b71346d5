//go:build (system || invariants) && replayable

package simulation

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSimOneSeedOneHistory: under tools/replayable.sh every message, write to a disk and call of a seed
// happens again at the same instant.
func TestSimOneSeedOneHistory(t *testing.T) {
	history := func(seed uint64) (trace uint64) {
		simulate(t, seed, everything(seed), func(s *sim) { trace = s.Trace() })
		return trace
	}
	for seed := uint64(1); seed <= 6; seed++ {
		require.Equal(t, history(seed), history(seed), "seed %d", seed)
	}
}
