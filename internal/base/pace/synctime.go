package pace

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// usualSync is the longest sync that fixed waits allow for.
	usualSync = 250 * time.Millisecond
	// longestSync bounds what one write counts for.
	longestSync = 10 * time.Second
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

// Note takes in one write. Of writes that overlap only the first to end counts, since one stall holds them all up.
func (s *SyncTime) Note(began, ended time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if began.Before(s.mu.ended) {
		return
	}
	took := ended.Sub(began)
	recent := s.Of(1)
	s.recent.Store(int64(max(min(took, 4*s.mu.took, longestSync), recent-recent/4)))
	s.mu.ended = ended
	s.mu.took = took
}

// Of is the time that so many writes take, one after the other.
func (s *SyncTime) Of(writes int) time.Duration {
	return time.Duration(int64(writes) * s.recent.Load())
}

// Stretch lengthens a wait for some syncs by as much as the disk is slower than usual.
func (s *SyncTime) Stretch(wait time.Duration) time.Duration {
	return time.Duration(float64(wait) * s.slowness())
}

// IsSlow reports whether Stretch lengthens waits.
func (s *SyncTime) IsSlow() bool { return s.Of(1) > usualSync }

func (s *SyncTime) slowness() float64 { return max(float64(s.Of(1))/float64(usualSync), 1) }

// A DiskClock stretches all waits of a state machine as SyncTime.Stretch does, by running that much slower. While the
// disk has never been slow it shows the time itself. The zero DiskClock is ready. It is not safe for concurrent use.
type DiskClock struct {
	read   time.Time
	behind time.Duration
}

// At gives what the clock shows at the time now.
func (c *DiskClock) At(now time.Time, syncs *SyncTime) time.Time {
	if !c.read.IsZero() {
		c.behind += time.Duration(float64(now.Sub(c.read)) * (1 - 1/syncs.slowness()))
	}
	c.read = now
	return now.Add(-c.behind)
}
