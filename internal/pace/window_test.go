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
		w := NewWindow(1)
		for range 100 {
			w.Answered(max(c.roundTrip, time.Duration(w.Size())*c.onWire), c.each)
		}
		require.GreaterOrEqual(t, w.Size(), c.least, c.name)
		require.LessOrEqual(t, w.Size(), c.most, c.name)
	}
}
