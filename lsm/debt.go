package lsm

import (
	"sync"
	"time"
)

// A debtClock tells for how long compactions have been due without beginning. Under a lasting load some always
// are, so it counts from the last time that all which were due at an earlier time had begun.
type debtClock struct {
	mu struct {
		sync.Mutex
		since  time.Duration // when the bytes up to paidAt were due
		paidAt uint64        // of all bytes that compactions have begun with; 0: none are due
	}
}

// note takes in how many bytes compactions have begun with so far, and how many more are due.
func (c *debtClock) note(now time.Duration, begun, due uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case due == 0:
		c.mu.paidAt = 0
	case begun >= c.mu.paidAt:
		c.mu.since, c.mu.paidAt = now, begun+due
	}
}

func (c *debtClock) age(now time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.paidAt == 0 {
		return 0
	}
	return max(now-c.mu.since, 0)
}
