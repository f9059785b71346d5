package pace

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxNormalSync is the highest sync latency for which timeouts are not extended.
	maxNormalSync = 250 * time.Millisecond
	// maxSyncSample caps the latency that is recorded for one write.
	maxSyncSample = 10 * time.Second
)

// A SyncLatency estimates how long a synced write takes, including its wait for the WAL. The estimate rises sharply
// only after two slow writes in a row, so that a single stall has little effect. It falls by at most a quarter with
// each faster write.
//
// The zero value is ready to use. A SyncLatency is safe for concurrent use.
type SyncLatency struct {
	recent atomic.Int64
	mu     struct {
		sync.Mutex
		// These fields hold the end time and the latency of the last synced write that was recorded.
		ended time.Time
		took  time.Duration
	}
}

// RecordWrite records the latency of a write. It ignores a write that overlaps the last recorded write, because a
// single stall delays both.
func (s *SyncLatency) RecordWrite(began, ended time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if began.Before(s.mu.ended) {
		return
	}
	took := ended.Sub(began)
	recent := s.EstimateDuration(1)
	s.recent.Store(int64(max(min(took, 4*s.mu.took, maxSyncSample), recent-recent/4)))
	s.mu.ended = ended
	s.mu.took = took
}

// EstimateDuration returns the expected duration of the given number of consecutive synced writes.
func (s *SyncLatency) EstimateDuration(writes int) time.Duration {
	return time.Duration(int64(writes) * s.recent.Load())
}

// ScaleTimeout multiplies a timeout by the factor by which the sync latency exceeds maxNormalSync. It never
// shortens the timeout.
func (s *SyncLatency) ScaleTimeout(wait time.Duration) time.Duration {
	return time.Duration(float64(wait) * s.slowdownFactor())
}

// IsSlow reports whether syncs are so slow that ScaleTimeout extends timeouts.
func (s *SyncLatency) IsSlow() bool { return s.EstimateDuration(1) > maxNormalSync }

func (s *SyncLatency) slowdownFactor() float64 {
	return max(float64(s.EstimateDuration(1))/float64(maxNormalSync), 1)
}

// A DiskAwareTimeoutClock is a clock that runs slower while disk syncs are slow, which extends every timeout that is
// measured with it. It equals real time until the disk is first slow.
//
// The zero value is ready to use. A DiskAwareTimeoutClock is not safe for concurrent use.
type DiskAwareTimeoutClock struct {
	lastReadAt time.Time
	behind     time.Duration
}

// Advance moves the clock forward and returns its new reading. It adds the real time since the previous call, or
// only a fraction of that time if syncs are slow.
func (c *DiskAwareTimeoutClock) Advance(now time.Time, syncs *SyncLatency) time.Time {
	if !c.lastReadAt.IsZero() {
		c.behind += time.Duration(float64(now.Sub(c.lastReadAt)) * (1 - 1/syncs.slowdownFactor()))
	}
	c.lastReadAt = now
	return now.Add(-c.behind)
}
