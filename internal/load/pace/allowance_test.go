package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAllowanceCountsAWindowOnce(t *testing.T) {
	var a SlowLinkBackoff
	together := a.CurrentLevel()
	for range 4 {
		a.RecordTimeout(together)
	}
	require.Equal(t, 2*time.Second, a.CurrentLevel().ScaleTimeout(time.Second))
}

func TestAllowanceEnds(t *testing.T) {
	var a SlowLinkBackoff
	for range 10 {
		a.RecordTimeout(a.CurrentLevel())
	}
	require.True(t, a.CurrentLevel().IsMax())
	require.Equal(t, 64*time.Second, a.LevelForRetry(a.CurrentLevel()).ScaleTimeout(time.Second))
}

func TestRepeatedStepGetsMoreTimeBesideQuickOnes(t *testing.T) {
	var a SlowLinkBackoff
	a.RecordTimeout(0)
	a.RecordReply(a.CurrentLevel(), 0, time.Second)
	require.Equal(t, BackoffLevel(0), a.CurrentLevel())
	require.Equal(t, BackoffLevel(1), a.LevelForRetry(0))
}

func TestOnlyQuickStepsUndoATimeout(t *testing.T) {
	const usual = 10 * time.Second
	var a SlowLinkBackoff
	a.RecordTimeout(a.CurrentLevel())
	a.RecordTimeout(a.CurrentLevel())
	step := a.CurrentLevel()
	a.RecordReply(step, 6*time.Second, usual)
	a.RecordReply(0, 0, usual)
	require.Equal(t, step, a.CurrentLevel(), "neither a slow step counts, nor one from before")

	a.RecordReply(step, time.Second, usual)
	a.RecordReply(step, time.Second, usual)
	require.Equal(t, step-1, a.CurrentLevel())
}

func TestStepNarrowsTheWindowBeforeTheMessage(t *testing.T) {
	for step, want := range [][2]int{{4, 100}, {2, 100}, {1, 100}, {1, 50}, {1, 30}, {1, 30}} {
		window, size := BackoffLevel(step).ScaleWindowAndSize(4, 100, 30)
		require.Equal(t, want, [2]int{window, size}, "step %d", step)
	}
	_, size := maxBackoffLevel.ScaleWindowAndSize(1, 10, 30)
	require.Equal(t, 10, size, "a message never grows")
}
