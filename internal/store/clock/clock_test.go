package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/vclock"
)

var noon = time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)

// open starts a clock whose wall clock stands still, and whose ceiling is kept in *ceiling.
func open(t *testing.T, wall time.Time, ceiling *TimestampCeiling) *Clock {
	life := run.NewLifecycle(run.Settings{Clock: func() time.Time { return wall }, MaxClockOffset: time.Second})
	t.Cleanup(life.Stop)
	c := &Clock{}
	c.Open(life, *ceiling, new(pace.SyncLatency), func(next TimestampCeiling) error {
		*ceiling = next
		return nil
	})
	return c
}

func TestStampsRiseOverACrash(t *testing.T) {
	var ceiling TimestampCeiling
	var last uint64
	for _, wall := range []time.Time{noon, noon.Add(-time.Hour), noon} {
		stamp, err := open(t, wall, &ceiling).IssueTimestamp(t.Context(), 0, time.Now().Add(time.Minute))
		require.NoError(t, err)
		require.Greater(t, stamp, last)
		require.LessOrEqual(t, stamp, ceiling.Stamp)
		last = stamp
	}
}

func TestTheLeadOfASlowDiskIsWaitedOutAfterACrash(t *testing.T) {
	var ceiling TimestampCeiling
	c := open(t, noon, &ceiling)
	c.syncTime.RecordWrite(noon.Add(-2*time.Minute), noon.Add(-time.Minute))
	c.syncTime.RecordWrite(noon.Add(-time.Minute), noon)
	_, err := c.IssueTimestamp(t.Context(), 0, time.Now().Add(time.Minute))
	require.NoError(t, err)

	for _, passed := range []time.Duration{time.Second, 2 * time.Second} {
		c = open(t, noon.Add(passed), &ceiling)
		require.InDelta(t, maxCeilingAhead-passed, c.RemainingStartupDelay(), float64(minCeilingRaise))
		position, _ := c.TimestampForClockSync(false)
		require.LessOrEqual(t, position, vclock.NewStamp(noon.Add(passed)), "the lead does not become the shared time")
		require.NoError(t, c.RaiseCeilingAboveLastStamp())
	}
}

func TestAClockThatWasPutBackIsNotWaitedFor(t *testing.T) {
	var ceiling TimestampCeiling
	_, err := open(t, noon, &ceiling).IssueTimestamp(t.Context(), 0, time.Now().Add(time.Minute))
	require.NoError(t, err)
	require.Zero(t, open(t, noon.Add(-5*time.Second), &ceiling).RemainingStartupDelay())
}

func TestCoverLastReadsNoTime(t *testing.T) {
	var ceiling TimestampCeiling
	c := open(t, noon.Add(time.Hour), &ceiling)
	c.AdvancePastRestoredStamps(vclock.NewStamp(noon))
	require.NoError(t, c.RaiseCeilingAboveLastStamp())
	require.Greater(t, ceiling.Stamp, vclock.NewStamp(noon))
	require.WithinDuration(t, noon, vclock.StampTime(ceiling.Stamp), time.Second)
}

func TestAStampFarAheadIsRefused(t *testing.T) {
	c := open(t, noon, new(TimestampCeiling))
	require.ErrorIs(t, c.Observe(vclock.NewStamp(noon.Add(time.Minute))), errs.ClockSkew)
	near := vclock.NewStamp(noon.Add(time.Second / 2))
	require.NoError(t, c.Observe(near))
	require.Equal(t, near, c.Last())
}

func TestLeadsDoNotAddUp(t *testing.T) {
	const lead = 50 * time.Millisecond
	c := open(t, noon, new(TimestampCeiling))
	c.ForceAdvance(c.TimestampAtWallTimePlus(lead))
	require.Equal(t, vclock.NewStamp(noon.Add(lead)), c.TimestampAtWallTimePlus(lead))

	c.ForceAdvance(vclock.NewStamp(noon.Add(time.Hour)))
	require.Equal(t, vclock.NewStamp(noon.Add(time.Hour+lead)), c.TimestampAtWallTimePlus(lead), "the clock was put back")
}

func TestQuickCrashesDoNotAddUpTheirLeads(t *testing.T) {
	for name, use := range map[string]func(c *Clock) error{
		"stamps": func(c *Clock) error {
			_, err := c.IssueTimestamp(t.Context(), 0, time.Now().Add(time.Minute))
			return err
		},
		"takes writes": func(c *Clock) error {
			c.RecordWriteActivity()
			return c.RefreshTimestampCeiling()
		},
	} {
		var ceiling TimestampCeiling
		for i := range 5 {
			wall := noon.Add(time.Duration(i) * 300 * time.Millisecond)
			c := open(t, wall, &ceiling)
			position, _ := c.TimestampForClockSync(false)
			require.LessOrEqual(t, position, vclock.NewStamp(wall), "a node that %s", name)
			require.NoError(t, use(c))
			require.Equal(t, vclock.NewStamp(wall.Add(ceilingAhead)), ceiling.Stamp, "a node that %s", name)
		}
	}
}
