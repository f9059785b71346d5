package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRecentRate(t *testing.T) {
	now := time.Unix(1, 0)
	r := newRecentRate(now)
	var total int64
	// receive records pages of 1000 bytes, each after the given pause, and returns the rate.
	receive := func(pages int, pause time.Duration) float64 {
		for range pages {
			now = now.Add(pause)
			total += 1000
			r.record(now, total)
		}
		return r.bytesPerSecond(now)
	}
	require.Zero(t, r.bytesPerSecond(now))
	require.InEpsilon(t, 10_000, receive(300, 100*time.Millisecond), 0.05)
	require.Less(t, r.bytesPerSecond(now.Add(time.Minute)), 2000.0, "during an outage")
	require.InEpsilon(t, 10_000, receive(1, time.Minute), 0.05, "right after an outage")
	require.InEpsilon(t, 100_000, receive(1100, 10*time.Millisecond), 0.05, "after speeding up")
	require.InEpsilon(t, 50, receive(12, 20*time.Second), 0.05, "after slowing down")
	require.Len(t, r.samples, maxRateSamples)
}
