package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQueueDecidesAgainOnceIfTheKeyHasChanged(t *testing.T) {
	queue := retryState{onlyNoOp: true, released: 1000}
	queue.recordRefusedPrepare(900)
	require.True(t, queue.onlyNoOp, "an old promise changes nothing for the calls")
	queue.recordRefusedPrepare(1000)
	require.True(t, queue.onlyNoOp, "nor does the queue's own ballot")
	require.EqualValues(t, 900, queue.lowAbove)

	queue.recordRefusedPrepare(1100)
	require.False(t, queue.onlyNoOp)

	queue.onlyNoOp, queue.released = true, 1200
	queue.recordRefusedPrepare(1300)
	require.True(t, queue.onlyNoOp, "calls that still write nothing keep to their low ballots")
}
