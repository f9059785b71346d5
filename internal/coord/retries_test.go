package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQueueDecidesAgainOnceIfTheKeyHasChanged(t *testing.T) {
	queue := retries{onlySeals: true, released: 1000}
	queue.noteRefusal(900)
	require.True(t, queue.onlySeals, "an old promise changes nothing for the calls")
	queue.noteRefusal(1000)
	require.True(t, queue.onlySeals, "nor does the queue's own ballot")
	require.EqualValues(t, 900, queue.lowAbove)

	queue.noteRefusal(1100)
	require.False(t, queue.onlySeals)

	queue.onlySeals, queue.released = true, 1200
	queue.noteRefusal(1300)
	require.True(t, queue.onlySeals, "calls that still write nothing keep to their low ballots")
}
