package buffers

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReuseKeepsContentsAndWastesLessThanHalf(t *testing.T) {
	sizes := []int{100, maxSmallBytes, maxSmallBytes + 1, 1<<20 - 1, 1 << 20, 1<<20 + 1, 1 << maxSizeClass, 1<<maxSizeClass + 1}
	for _, recycled := range sizes {
		for _, size := range sizes {
			Recycle(make([]byte, recycled))
			head := []byte("head")
			b := Reuse(head, size-len(head))
			require.True(t, bytes.Equal(b, []byte("head")))
			if &b[0] != &head[0] {
				require.GreaterOrEqual(t, cap(b), size)
				require.Less(t, cap(b), 2*size)
			}
		}
	}
}
