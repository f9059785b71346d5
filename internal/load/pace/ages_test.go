package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLedger(t *testing.T) {
	var l JobActivityTracker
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
	for job, want := range map[JobKind]time.Duration{Routine: 15 * step, Move: 15 * step, CatchUp: 30 * time.Second, Verify: 5 * time.Second, Recover: step} {
		var l JobActivityTracker
		l.MarkJobActive(now, job)
		require.Equal(t, want, l.SchedulePause(now, job, least, step), "job %d", job)
		require.Equal(t, want+step, l.MarkJobActive(now.Add(want+step), job), "the rest of job %d is no break", job)
	}
}

func TestEndlessCatchUpLosesItsPriority(t *testing.T) {
	var l JobActivityTracker
	now := time.Unix(1000, 0)
	l.MarkJobActive(now, CatchUp)
	require.True(t, l.HasPriorityWork(now))
	l.EnsureAgeAtLeast(now, CatchUp, maxCatchUpPriority+time.Second)
	require.False(t, l.HasPriorityWork(now))
}

func TestGCSpeedsUpGraduallyAfterATransfer(t *testing.T) {
	ended := time.Unix(100_000, 0)
	for _, transfer := range []JobKind{Move, Recover} {
		for _, c := range []struct {
			name            string
			took, sinceEnd  time.Duration
			idleCores, want float64
		}{
			{"during a very long transfer", time.Hour, 0, 0, 1},
			{"just after it", time.Hour, 5 * time.Second, 0, outrankedShare},
			{"just after it, with an idle core", time.Hour, 5 * time.Second, 1, 1},
			{"after the longest cooldown", time.Hour, maxCooldown, 0, 1},
			{"halfway", 3 * time.Minute, 3 * time.Minute, 0, 0.5},
			{"after a short transfer", time.Second, 2 * time.Second, 0, 1},
		} {
			var ages JobActivityTracker
			ages.EnsureAgeAtLeast(ended, transfer, c.took)
			now := ended.Add(c.sinceEnd)
			ages.EnsureAgeAtLeast(now, Round, time.Hour)
			load := NodeLoad{
				HasActiveCallers: true,
				Cores:            2,
				IdleCores:        c.idleCores,
				HasPriorityWork:  ages.HasPriorityWork(now),
				Cooldown:         ages.CooldownAfterTransfer(now),
			}
			pause := ages.SchedulePause(now, Round, RateLimitFor(load, Round, time.Hour), time.Second)
			require.InDelta(t, c.want, 1/(1+pause.Seconds()), 1e-6, c.name)
		}
	}
}
