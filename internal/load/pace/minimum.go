package pace

import (
	"sync/atomic"
	"time"
)

// A RecentMinimum holds the lowest duration of the current and the previous period. Concurrent calls may lose a sample. The
// zero value is empty.
type RecentMinimum struct {
	periodEnd         atomic.Int64
	current, previous atomic.Int64 // 0 if the period has no sample
}

// Record adds the sample d. now is a monotonic time, and period must be the same in all calls.
func (m *RecentMinimum) Record(now, period, d time.Duration) {
	if end := m.periodEnd.Load(); int64(now) >= end && m.periodEnd.CompareAndSwap(end, int64(now+period)) {
		m.previous.Store(m.current.Swap(0))
	}
	if lowest := m.current.Load(); lowest == 0 || int64(d) < lowest {
		m.current.Store(int64(max(d, 1)))
	}
}

// Lowest returns the lowest sample of the last two periods that had any, or 0 if there is none.
func (m *RecentMinimum) Lowest() time.Duration {
	lowest := m.current.Load()
	if previous := m.previous.Load(); lowest == 0 || (previous != 0 && previous < lowest) {
		lowest = previous
	}
	return time.Duration(lowest)
}

// HasSampleSince reports whether the period of the last sample has lasted until the given time.
func (m *RecentMinimum) HasSampleSince(at time.Duration) bool {
	end := m.periodEnd.Load()
	return end != 0 && end > int64(at)
}
