package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSyncTimeFollowsASlowDiskButNotOneStall(t *testing.T) {
	var s SyncTime
	s.Note(time.Millisecond)
	require.Equal(t, time.Second, s.Stretch(time.Second))
	s.Note(time.Hour)
	require.Equal(t, firstSlowSync, s.Of(1))
	s.Note(4 * time.Second)
	require.Equal(t, 16*time.Second, s.Stretch(time.Second))
	s.Note(time.Millisecond)
	require.Equal(t, 6*time.Second, s.Of(2))
	s.Note(time.Hour)
	require.Equal(t, longestSync, s.Of(1))
}

func TestDiskClockRunsSlowerOnlyOnASlowDisk(t *testing.T) {
	var s SyncTime
	var c DiskClock
	start := time.Unix(1e9, 0)
	after := func(d time.Duration) time.Duration { return c.At(start.Add(d), &s).Sub(start) }
	s.Note(usualSync)
	require.Zero(t, after(0))
	require.Equal(t, time.Minute, after(time.Minute))
	s.Note(4 * usualSync)
	require.Equal(t, 2*time.Minute, after(5*time.Minute))
}
