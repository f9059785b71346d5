package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAllowanceCountsAWindowOnce(t *testing.T) {
	var a Allowance
	together := a.Next()
	for range 4 {
		a.TimedOut(together)
	}
	require.Equal(t, 2*time.Second, a.Next().Time(time.Second))
}

func TestAllowanceEnds(t *testing.T) {
	var a Allowance
	for range 10 {
		a.TimedOut(a.Next())
	}
	require.True(t, a.Next().IsLast())
	require.Equal(t, 64*time.Second, a.After(a.Next()).Time(time.Second))
}

func TestRepeatedStepGetsMoreTimeBesideQuickOnes(t *testing.T) {
	var a Allowance
	a.TimedOut(0)
	a.Answered(a.Next(), 0, time.Second)
	require.Equal(t, Step(0), a.Next())
	require.Equal(t, Step(1), a.After(0))
}

func TestOnlyQuickStepsUndoATimeout(t *testing.T) {
	const usual = 10 * time.Second
	var a Allowance
	a.TimedOut(a.Next())
	a.TimedOut(a.Next())
	step := a.Next()
	a.Answered(step, 6*time.Second, usual)
	a.Answered(0, 0, usual)
	require.Equal(t, step, a.Next(), "neither a slow step counts, nor one from before")

	a.Answered(step, time.Second, usual)
	a.Answered(step, time.Second, usual)
	require.Equal(t, step-1, a.Next())
}

func TestStepNarrowsTheWindowBeforeTheMessage(t *testing.T) {
	for step, want := range [][2]int{{4, 100}, {2, 100}, {1, 100}, {1, 50}, {1, 30}, {1, 30}} {
		window, size := Step(step).Shape(4, 100, 30)
		require.Equal(t, want, [2]int{window, size}, "step %d", step)
	}
	_, size := maxBackoffLevel.Shape(1, 10, 30)
	require.Equal(t, 10, size, "a message never grows")
}
