package pace

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVolumeFillsUpBeforeItIsNearItsLimit(t *testing.T) {
	for _, c := range []struct {
		tables, memory, capacity int64
		filling, near            bool
	}{
		{1000e6, 900e6, 1876e6, false, false},
		{1000e6, 900e6, 1874e6, true, false},
		{1000e6, 900e6, 1765e6, true, false},
		{1000e6, 900e6, 1764e6, true, true},
		// The volumes of the manual's sizing table have space for tables of 1.45 times the data.
		{1.45 * 0.74e9, 64 << 20, 2e9, false, false},
		{1.45 * 6.2e9, 512 << 20, 14e9, false, false},
		{1.45 * 74e9, 4 << 30, 150e9, false, false},
		{1.45 * 620e9, 32 << 30, 1300e9, false, false},
	} {
		needed := SpaceNeeded(c.tables, c.memory)
		require.Equal(t, c.filling, IsFillingUp(needed, c.capacity), "%+v", c)
		require.Equal(t, c.near, IsNearLimit(needed, c.capacity), "%+v", c)
	}
}
