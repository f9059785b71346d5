package activity

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// TooSlowAfter is the time that a plain call may take within one region. The alert KvstoreCallsSlow has the same limit.
	TooSlowAfter = 250 * time.Millisecond
	// roundTripsPerCall is how many round trips to a distant member a call may need in addition.
	roundTripsPerCall = 3

	// Calls are lastingly slow if one key in keysPerSlowKey was slow in all but one of the last slowShareMinutes, and at
	// least minSlowKeys were slow in all.
	keysPerSlowKey   = 100
	slowShareMinutes = 5
	minSlowKeys      = 5
)

// A SlowShare tracks which share of the keys in a node's calls were served too slowly. Fast calls do not touch it.
type SlowShare struct {
	slowKeys atomic.Uint64
	// nearTrip and farTrip are the usual round-trip times to the most distant member in this data centre, and overall.
	nearTrip, farTrip atomic.Int64

	mu struct {
		sync.Mutex
		minuteBegan time.Time
		atMinute    SlowCounts                   // the totals at minuteBegan
		minutes     [slowShareMinutes]SlowCounts // oldest first
	}
}

// SlowCounts holds the number of keys in slow calls, and in all calls.
type SlowCounts struct{ SlowKeys, Keys uint64 }

func (c SlowCounts) isSlow() bool { return c.SlowKeys > 0 && c.SlowKeys*keysPerSlowKey >= c.Keys }

// SetDistances sets the usual round-trip times to the most distant member in this data centre, and overall.
func (s *SlowShare) SetDistances(near, far time.Duration) {
	s.nearTrip.Store(int64(near))
	s.farTrip.Store(int64(far))
}

// Limit returns the time after which a call is too slow. isLocal says that it needs no other data centre.
func (s *SlowShare) Limit(isLocal bool) time.Duration {
	trip := s.farTrip.Load()
	if isLocal {
		trip = s.nearTrip.Load()
	}
	return TooSlowAfter + roundTripsPerCall*time.Duration(trip)
}

// Add counts the keys of a call that was too slow.
func (s *SlowShare) Add(keys int) { s.slowKeys.Add(uint64(keys)) }

// Advance moves the window, given the number of keys in all calls so far. It must be called every few seconds.
func (s *SlowShare) Advance(now time.Time, keys uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.mu.minuteBegan) < time.Minute {
		return
	}
	totals := SlowCounts{s.slowKeys.Load(), keys}
	copy(s.mu.minutes[:], s.mu.minutes[1:])
	s.mu.minutes[slowShareMinutes-1] = SlowCounts{totals.SlowKeys - s.mu.atMinute.SlowKeys, totals.Keys - s.mu.atMinute.Keys}
	s.mu.atMinute = totals
	s.mu.minuteBegan = now
}

// Lasting returns the counts of the last minutes, and whether calls were slow throughout them.
func (s *SlowShare) Lasting() (sum SlowCounts, isSlow bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slowMinutes := 0
	for _, minute := range s.mu.minutes {
		sum.SlowKeys += minute.SlowKeys
		sum.Keys += minute.Keys
		if minute.isSlow() {
			slowMinutes++
		}
	}
	return sum, slowMinutes >= slowShareMinutes-1 && sum.SlowKeys >= minSlowKeys
}
