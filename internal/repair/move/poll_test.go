package move

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestProgressDoesNotWrapAround(t *testing.T) {
	var p Progress
	for range 3 {
		p.add(&replica.Report{Records: 1, Bytes: math.MaxInt / 2})
	}
	require.Equal(t, Progress{Received: 3, Bytes: math.MaxInt}, p)
}
