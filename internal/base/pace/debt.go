package pace

import (
	"sync/atomic"
	"time"
)

// A BacklogTimer tells for how long a job has had work left without ever being through. The zero Debt has none.
// It is safe for concurrent use.
type BacklogTimer struct{ since atomic.Pointer[time.Time] }

// Set notes whether work is left now.
func (d *BacklogTimer) Set(now time.Time, hasWorkLeft bool) {
	if !hasWorkLeft {
		d.since.Store(nil)
	} else if d.since.Load() == nil {
		d.since.CompareAndSwap(nil, new(now))
	}
}

// Age is the time since the job was last through, or 0 if it is now.
func (d *BacklogTimer) Age(now time.Time) time.Duration {
	if since := d.since.Load(); since != nil {
		return max(now.Sub(*since), 0)
	}
	return 0
}
