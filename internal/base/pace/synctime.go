package pace

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxNormalSync is the longest sync that fixed waits allow for.
	maxNormalSync = 250 * time.Millisecond
	// maxSyncSample bounds what one write counts for.
	maxSyncSample = 10 * time.Second
)

// A SyncTime is how long a synced write has lately taken, with its wait for the log. It follows a slower disk from the
// second slow write in a row, so that one stall does not count, and a quicker one by a quarter with each write. The zero
// SyncTime has seen no write. It is safe for concurrent use.
type SyncTime struct {
	recent atomic.Int64
	mu     struct {
		sync.Mutex
		// These are of the last write that has counted.
		ended time.Time
		took  time.Duration
	}
}

// NoteWrite takes in one write. Of writes that overlap only the first to end counts, since one stall holds them all up.
func (s *SyncTime) NoteWrite(began, ended time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if began.Before(s.mu.ended) {
		return
	}
	took := ended.Sub(began)
	recent := s.EstimateWrites(1)
	s.recent.Store(int64(max(min(took, 4*s.mu.took, maxSyncSample), recent-recent/4)))
	s.mu.ended = ended
	s.mu.took = took
}

// EstimateWrites is the time that so many writes take, one after the other.
func (s *SyncTime) EstimateWrites(writes int) time.Duration {
	return time.Duration(int64(writes) * s.recent.Load())
}

// ScaleTimeout lengthens a wait for some syncs by as much as the disk is slower than usual.
func (s *SyncTime) ScaleTimeout(wait time.Duration) time.Duration {
	return time.Duration(float64(wait) * s.slowdownFactor())
}

// IsSlow reports whether Stretch lengthens waits.
func (s *SyncTime) IsSlow() bool { return s.EstimateWrites(1) > maxNormalSync }

func (s *SyncTime) slowdownFactor() float64 {
	return max(float64(s.EstimateWrites(1))/float64(maxNormalSync), 1)
}

// A DiskClock stretches all waits of a state machine as SyncTime.ScaleTimeout does, by running that much slower. While the
// disk has never been slow it shows the time itself. The zero DiskClock is ready. It is not safe for concurrent use.
type DiskClock struct {
	lastReadAt time.Time
	behind     time.Duration
}

// Advance gives what the clock shows at the time now.
func (c *DiskClock) Advance(now time.Time, syncs *SyncTime) time.Time {
	if !c.lastReadAt.IsZero() {
		c.behind += time.Duration(float64(now.Sub(c.lastReadAt)) * (1 - 1/syncs.slowdownFactor()))
	}
	c.lastReadAt = now
	return now.Add(-c.behind)
}
