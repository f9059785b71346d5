package pace

import (
	"sync/atomic"
	"time"
)

// A BacklogTimer measures how long a job has continuously had unfinished work. The zero value has no backlog. It is
// safe for concurrent use.
type BacklogTimer struct{ since atomic.Pointer[time.Time] }

// Update records whether the job currently has unfinished work.
func (d *BacklogTimer) Update(now time.Time, hasWorkLeft bool) {
	if !hasWorkLeft {
		d.since.Store(nil)
	} else if d.since.Load() == nil {
		d.since.CompareAndSwap(nil, new(now))
	}
}

// Age returns how long the current backlog has existed, or 0 if there is no backlog.
func (d *BacklogTimer) Age(now time.Time) time.Duration {
	if since := d.since.Load(); since != nil {
		return max(now.Sub(*since), 0)
	}
	return 0
}
