package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLedger(t *testing.T) {
	var l BacklogAges
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	require.Zero(t, l.MarkJobActive(at(100), CatchUp))
	require.Equal(t, 8*time.Second, l.MarkJobActive(at(108), CatchUp))
	require.Zero(t, l.MarkJobActive(at(108), Move), "each job has its own debt")

	l.RecordPause(at(140), CatchUp)
	require.Equal(t, 45*time.Second, l.MarkJobActive(at(145), CatchUp), "a rest is no break")
	require.Zero(t, l.MarkJobActive(at(1000), CatchUp), "the peer was away")

	l.EnsureAgeAtLeast(at(1000), Round, time.Minute)
	l.EnsureAgeAtLeast(at(1001), Round, time.Second)
	require.Equal(t, 62*time.Second, l.MarkJobActive(at(1002), Round), "the oldest debt counts")
}

func TestRestEndsWhenTheDebtIsOverdue(t *testing.T) {
	const step = 4 * time.Second
	now, least := time.Unix(100, 0), RateLimit{Share: minShare}
	for job, want := range map[JobKind]time.Duration{Routine: 15 * step, Move: 15 * step, CatchUp: 30 * time.Second, Verify: 5 * time.Second, Heal: step} {
		var l BacklogAges
		l.MarkJobActive(now, job)
		require.Equal(t, want, l.SchedulePause(now, job, least, step), "job %d", job)
		require.Equal(t, want+step, l.MarkJobActive(now.Add(want+step), job), "the rest of job %d is no break", job)
	}
}

func TestEndlessCatchUpLosesItsPriority(t *testing.T) {
	var l BacklogAges
	now := time.Unix(1000, 0)
	l.MarkJobActive(now, CatchUp)
	require.True(t, l.HasPriorityWork(now))
	l.EnsureAgeAtLeast(now, CatchUp, maxCatchUpPriority+time.Second)
	require.False(t, l.HasPriorityWork(now))
}
