package meter

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadings(t *testing.T) {
	require.Positive(t, Self.CPU())
	require.Positive(t, Self.Descriptors())
	for _, bytes := range []uint64{Self.Anonymous(), Self.Resident(), Self.Peak()} {
		require.Greater(t, bytes, uint64(100<<10))
	}
	const none = Process(1 << 23) // Linux has no id this high.
	require.Zero(t, none.CPU())
	require.Zero(t, none.Resident())
}
