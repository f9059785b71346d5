package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQueueDecidesAgainOnceIfTheKeyHasChanged(t *testing.T) {
	queue := retryState{onlyNoOp: true, released: 1000}
	queue.noteRefusedPrepare(900)
	require.True(t, queue.onlyNoOp, "an old promise changes nothing for the calls")
	queue.noteRefusedPrepare(1000)
	require.True(t, queue.onlyNoOp, "nor does the queue's own ballot")
	require.EqualValues(t, 900, queue.lowAbove)

	queue.noteRefusedPrepare(1100)
	require.False(t, queue.onlyNoOp)

	queue.onlyNoOp, queue.released = true, 1200
	queue.noteRefusedPrepare(1300)
	require.True(t, queue.onlyNoOp, "calls that still write nothing keep to their low ballots")
}
