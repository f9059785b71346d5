package run

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBreather(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := true
		b := NewBreather(4, func() bool { return busy })
		pauseAfter := func(work time.Duration) time.Duration {
			time.Sleep(work)
			began := time.Now()
			b.Breathe()
			return time.Since(began)
		}
		require.Zero(t, pauseAfter(longestBreath/2))
		require.Equal(t, 3*longestBreath, pauseAfter(longestBreath/2), "short stretches add up")
		require.Equal(t, 6*longestBreath, pauseAfter(time.Minute), "a wait is no work")
		busy = false
		require.Zero(t, pauseAfter(longestBreath))
		require.Equal(t, 9*longestBreath, b.Paused)
	})
}
