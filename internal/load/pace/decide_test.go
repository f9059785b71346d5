package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestShareOfTheTime(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	for _, c := range []struct {
		name        string
		job         JobKind
		age, delay  time.Duration
		idle        float64 // part of the cores
		of2, ofMany float64 // the share with 2 cores, and with 64
	}{
		{"a put now and then", Move, 0, 0, 0.99, 1, 1},
		{"half of the cores are idle", Move, 0, 0, 0.5, 1, 1},
		{"a quarter", Move, 0, 0, 0.25, 0.75, 1},
		{"a tenth", Move, 0, 0, 0.1, 0.15, 1},
		{"housekeeping leaves half a core idle", Routine, 0, 0, 0.25, minShare, 1},
		{"housekeeping uses the rest", Routine, 0, 0, 0.4, 0.6, 1},
		{"catching up uses the reserve", CatchUp, 0, 0, idleCoreReserve, 0.375, 1},
		{"a rebuild uses the reserve", Recover, 0, 0, 0.125, 0.75, 1},
		{"only the reserve", Routine, 0, 0, idleCoreReserve, minShare, minShare},
		{"idle cores and a slow log", Move, 0, 25 * ms, 0.99, 0.5, 0.5},
		{"idle cores and a strained log", Move, 0, s, 0.99, minShare, minShare},

		{"routine work never presses", Routine, time.Hour, 0, 0, minShare, minShare},
		{"a new move", Move, s, 0, 0, minShare, minShare},
		{"a move of a minute", Move, time.Minute, 0, 0, 0.2, 0.2},
		{"a move of a day", Move, 24 * time.Hour, 0, 0, 0.5, 0.5},
		{"an old move slows down for waiting callers", Move, time.Hour, 5 * ms, 0, 0.375, 0.375},
		{"an old move keeps a quarter of the time", Move, time.Hour, s, 0, 0.25, 0.25},
		{"an old move takes what is idle too", Move, 24 * time.Hour, 0, 0.25, 0.75, 1},
		{"a recovery presses at once", Recover, 0, s, 0, 0.5, 0.5},
		{"new hints", CatchUp, 0, 0, 0, minShare, minShare},
		{"hints that take long", CatchUp, 15 * s, 0, 0, 0.5, 0.5},
		{"overdue hints", CatchUp, time.Minute, 0, 0, 1, 1},
		{"a round on time", Round, 30 * s, 0, 0, 0.75, 0.75},
		{"an overdue round on a strained log", Round, time.Minute, s, 0, 1, 1},
	} {
		for cores, want := range map[float64]float64{2: c.of2, 64: c.ofMany} {
			l := NodeLoad{HasActiveCallers: true, Cores: cores, IdleCores: c.idle * cores, WriteDelay: c.delay}
			assert.InDelta(t, want, RateLimitFor(l, c.job, c.age).Share, 1e-9, "%s, %v cores", c.name, cores)
			l.HasActiveCallers = false
			assert.EqualValues(t, 1, RateLimitFor(l, c.job, c.age).Share, "%s, without callers", c.name)
		}
	}
}

func TestShareOfTheLog(t *testing.T) {
	const written, s, ms = 1000, time.Second, time.Millisecond
	for _, c := range []struct {
		name        string
		job         JobKind
		age, delay  time.Duration
		spare, want int64
	}{
		{"a log with room", CatchUp, time.Minute, 0, 5000, 5000},
		{"new hints yield", CatchUp, 0, 0, 100, 100},
		{"older ones keep up with the writers", CatchUp, 15 * s, 0, 100, written},
		{"overdue ones gain on them", CatchUp, time.Minute, 5 * ms, 100, 1800},
		{"so does a round", Round, time.Minute, 5 * ms, 100, 1800},
		{"but none makes them time out", CatchUp, time.Hour, maxWriteDelay, 100, 100},
		{"a fixed debt takes no more than they do", Verify, time.Hour, 0, 100, written},
		{"routine work takes only what is spare", Routine, time.Hour, 0, 100, 100},
	} {
		l := NodeLoad{HasActiveCallers: true, WriteDelay: c.delay, CallerWriteRate: written, SpareLogRate: c.spare}
		assert.InDelta(t, c.want, RateLimitFor(l, c.job, c.age).LogRate, 1, c.name)
	}
}

// TestJobsShareIdleCores: however many jobs run, together they take most of what callers leave, and not more.
func TestJobsShareIdleCores(t *testing.T) {
	for _, cores := range []float64{2, 64} {
		for _, running := range []float64{1, 4} {
			const left = 0.5 // cores, beyond the reserve
			l, used := NodeLoad{HasActiveCallers: true, Cores: cores}, 0.0
			for range 200 {
				used = running * RateLimitFor(l, Routine, 0).Share
				l.IdleCores += (max(idleCoreReserve*cores, minHousekeepingReserve) + left - used - l.IdleCores) / 8
			}
			require.Greater(t, used, 0.6*left, "%v jobs, %v cores", running, cores)
			require.Less(t, used, left, "%v jobs, %v cores", running, cores)
		}
	}
}

func TestGrant(t *testing.T) {
	require.Zero(t, RateLimit{Share: 1}.PauseAfter(time.Second))
	require.Equal(t, 15*time.Second, RateLimit{Share: minShare}.PauseAfter(time.Second))
	require.Equal(t, 400, RateLimit{Share: 0.5}.ScaleMessageSize(800))
	require.Equal(t, 100, RateLimit{Share: minShare}.ScaleMessageSize(800))
}

func TestHousekeepingYieldsToMissingCopies(t *testing.T) {
	l := NodeLoad{HasActiveCallers: true, Cores: 2, IdleCores: 1, HasPriorityWork: true}
	for _, job := range []JobKind{Move, Recover, CatchUp, Archive} {
		assert.EqualValues(t, 1, RateLimitFor(l, job, 0).Share, "job %d", job)
	}
	assert.Equal(t, minOutrankedShare, RateLimitFor(l, Routine, time.Hour).Share)
	for _, job := range []JobKind{Verify, Round} {
		assert.Equal(t, outrankedShare, RateLimitFor(l, job, time.Minute).Share, "job %d", job)
		assert.Equal(t, jobPolicies[job].overdueShare, RateLimitFor(l, job, maxOutrankedAge).Share, "job %d must keep up", job)
	}
}

func TestJobsYieldToWaitingCallers(t *testing.T) {
	for name, l := range map[string]NodeLoad{
		"writes": {WriteDelay: targetDelay},
		"reads":  {ReadDelay: targetDelay},
		"cores":  {CoreDelay: targetDelay / wakeupsPerCall},
	} {
		l.HasActiveCallers = true
		l.Cores = 2
		l.IdleCores = 1
		assert.Equal(t, minShare, RateLimitFor(l, Routine, 0).Share, name)
		assert.InDelta(t, 0.8, RateLimitFor(l, Move, 0).Share, 1e-9, name)
	}
}

func TestCatchUpUsesIdleCapacity(t *testing.T) {
	const spare = 100
	rate := func(job JobKind, idleCores float64, delay time.Duration) int64 {
		l := NodeLoad{HasActiveCallers: true, Cores: 2, IdleCores: idleCores, WriteDelay: delay, SpareLogRate: spare}
		return RateLimitFor(l, job, 0).LogRate
	}
	assert.Greater(t, rate(CatchUp, 1, 3*time.Millisecond), int64(10<<20))
	assert.EqualValues(t, spare, rate(CatchUp, 0, 0), "no core is idle")
	assert.EqualValues(t, spare, rate(CatchUp, 1, 2*targetDelay), "writes are slow")
	assert.EqualValues(t, spare, rate(Routine, 1, 0))
}
