package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLineDecidesAgainOnceIfTheKeyHasChanged(t *testing.T) {
	line := retries{onlySeals: true, released: 1000}
	line.noteRefusal(900)
	require.True(t, line.onlySeals, "an old promise changes nothing for the calls")
	line.noteRefusal(1000)
	require.True(t, line.onlySeals, "nor does the line's own ballot")
	require.EqualValues(t, 900, line.lowAbove)

	line.noteRefusal(1100)
	require.False(t, line.onlySeals)

	line.onlySeals, line.released = true, 1200
	line.noteRefusal(1300)
	require.True(t, line.onlySeals, "calls that still write nothing keep to their low ballots")
}
