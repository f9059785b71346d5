package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// noteWrites has writes follow each other.
func noteWrites(s *SyncLatency, times ...time.Duration) {
	for _, took := range times {
		s.RecordWrite(s.mu.ended, s.mu.ended.Add(took))
	}
}

func TestSyncTimeFollowsASlowDisk(t *testing.T) {
	var s SyncLatency
	noteWrites(&s, time.Millisecond, 4*time.Second, 4*time.Second)
	require.Equal(t, 16*time.Second, s.ScaleTimeout(time.Second))
	noteWrites(&s, time.Millisecond)
	require.Equal(t, 6*time.Second, s.EstimateDuration(2))
	noteWrites(&s, time.Hour, time.Hour)
	require.Equal(t, maxSyncSample, s.EstimateDuration(1))
}

func TestSyncTimeIgnoresOneStall(t *testing.T) {
	var s SyncLatency
	noteWrites(&s, time.Millisecond)
	began := s.mu.ended
	for range 3 {
		s.RecordWrite(began, began.Add(10*time.Second))
	}
	noteWrites(&s, time.Millisecond)
	require.False(t, s.IsSlow())
	require.Equal(t, time.Second, s.ScaleTimeout(time.Second))
}

func TestDiskClockRunsSlowerOnlyOnASlowDisk(t *testing.T) {
	var s SyncLatency
	var c DiskAwareTimeoutClock
	start := time.Unix(1e9, 0)
	after := func(d time.Duration) time.Duration { return c.Advance(start.Add(d), &s).Sub(start) }
	noteWrites(&s, maxNormalSync, maxNormalSync)
	require.Zero(t, after(0))
	require.Equal(t, time.Minute, after(time.Minute))
	noteWrites(&s, 4*maxNormalSync)
	require.Equal(t, 2*time.Minute, after(5*time.Minute))
}
