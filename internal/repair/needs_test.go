package repair

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestNeedsDue: a need waits for a cut that covers it. One that is noted again and again waits
// no longer than that, and is due once more.
func TestNeedsDue(t *testing.T) {
	var n needs
	n.init()
	var due []uint64
	for now := uint64(10); now <= 24; now++ {
		if now <= 16 {
			n.note(7, now+1)
		}
		if n.due(now-3, 8) != nil {
			due = append(due, now)
		}
	}
	require.Equal(t, []uint64{15, 20, 21}, due)
}
