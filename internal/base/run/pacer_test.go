package run

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		factor := time.Duration(3)
		b := NewPacer(func(worked time.Duration) time.Duration { return factor * worked })
		pauseAfter := func(work time.Duration) time.Duration {
			time.Sleep(work)
			began := time.Now()
			b.MaybePause()
			return time.Since(began)
		}
		require.Zero(t, pauseAfter(maxWorkBetweenPauses/2))
		require.Equal(t, 3*maxWorkBetweenPauses, pauseAfter(maxWorkBetweenPauses/2), "short stretches add up")
		require.Equal(t, 6*maxWorkBetweenPauses, pauseAfter(time.Minute), "a wait is no work")
		factor = 0
		require.Zero(t, pauseAfter(maxWorkBetweenPauses))
		require.Equal(t, 9*maxWorkBetweenPauses, b.Paused)
	})
}
