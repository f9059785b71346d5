package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWindow(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name                    string
		roundTrip, onWire, each time.Duration // the last two are for one message
		least, most             int
	}{
		{"a far peer", 80 * ms, 0, 0, MaxWindow, MaxWindow},
		{"a near peer, and pauses for clients", ms, 0, 10 * ms, 1, 1},
		{"a far peer, and pauses for clients", 80 * ms, 0, 10 * ms, 9, 9},
		{"a thin link", 80 * ms, 40 * ms, 0, 4, 6},
		{"a link that one message fills", 80 * ms, 3 * time.Second, 0, 1, 2},
	} {
		w := NewInFlightWindow(1)
		for range 100 {
			w.AdjustAfterReply(max(c.roundTrip, time.Duration(w.Size())*c.onWire), c.each, false)
		}
		require.GreaterOrEqual(t, w.Size(), c.least, c.name)
		require.LessOrEqual(t, w.Size(), c.most, c.name)
	}
}

// TestWindowOfACrowdedNode: the first answer was lucky, and the others wait for cores.
func TestWindowOfACrowdedNode(t *testing.T) {
	const ms = time.Millisecond
	sizeAfter := func(onWire time.Duration, crowded bool) int {
		w := NewInFlightWindow(1)
		w.AdjustAfterReply(ms, ms, crowded)
		for range 100 {
			w.AdjustAfterReply(250*ms+time.Duration(w.Size())*onWire, ms, crowded)
		}
		return w.Size()
	}
	require.Equal(t, 1, sizeAfter(0, false))
	require.Equal(t, MaxWindow, sizeAfter(0, true))
	require.LessOrEqual(t, sizeAfter(100*ms, true), 4, "a thin link still counts")
}
