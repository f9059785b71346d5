package buffers

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBoundFollowsMemory(t *testing.T) {
	for memory, want := range map[int64]int64{
		32 << 20:      16 << 20,
		128 << 20:     16 << 20,
		512 << 20:     64 << 20,
		1 << 30:       128 << 20,
		math.MaxInt64: 128 << 20,
	} {
		require.Equal(t, want, scaleBufferToMemoryLimit(128<<20, memory), "in %d bytes", memory)
	}
}
