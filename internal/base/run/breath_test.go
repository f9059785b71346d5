package run

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBreather(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		factor := time.Duration(3)
		b := NewBreather(func(worked time.Duration) time.Duration { return factor * worked })
		pauseAfter := func(work time.Duration) time.Duration {
			time.Sleep(work)
			began := time.Now()
			b.Breathe()
			return time.Since(began)
		}
		require.Zero(t, pauseAfter(longestBreath/2))
		require.Equal(t, 3*longestBreath, pauseAfter(longestBreath/2), "short stretches add up")
		require.Equal(t, 6*longestBreath, pauseAfter(time.Minute), "a wait is no work")
		factor = 0
		require.Zero(t, pauseAfter(longestBreath))
		require.Equal(t, 9*longestBreath, b.Paused)
	})
}
