package kvtest

import (
	"sync/atomic"
	"time"
)

// A skewedClock is a node's simulated wall clock, with an offset and a drift rate.
type skewedClock struct {
	offset atomic.Int64 // nanoseconds
	drift  atomic.Int64 // parts per million
	since  atomic.Int64 // virtual time at which drift was set, in nanoseconds
}

// Skew sets the clock of node i to the true time plus clockOffset, and stops its drift.
func (c *Cluster) Skew(i int, clockOffset time.Duration) {
	k := &c.nodes[i].clock
	k.drift.Store(0)
	k.offset.Store(int64(clockOffset))
}

// Drift makes the clock of node i run fast by ppm parts per million from now on.
func (c *Cluster) Drift(i int, ppm int64) {
	k := &c.nodes[i].clock
	now := c.Now()
	k.offset.Store(int64(k.offsetAt(now)))
	k.since.Store(int64(now))
	k.drift.Store(ppm)
}

// offsetAt returns the clock's error at the given virtual time.
func (k *skewedClock) offsetAt(now time.Duration) time.Duration {
	drift := int64(now-time.Duration(k.since.Load())) / 1e6 * k.drift.Load()
	return time.Duration(k.offset.Load() + drift)
}

// now returns the time on the node's wall clock.
func (n *Node) now() time.Time { return time.Now().Add(n.clock.offsetAt(n.c.Now())) }

// trackClockError wraps clock so that each reading is compared with the true time. The largest difference is kept
// in c.clockError.
func (c *Cluster) trackClockError(clock func() time.Time) func() time.Time {
	return func() time.Time {
		t := clock()
		clockErr := int64(time.Until(t).Abs())
		for largest := c.clockError.Load(); clockErr > largest; largest = c.clockError.Load() {
			c.clockError.CompareAndSwap(largest, clockErr)
		}
		return t
	}
}

// maxClockSkew returns an upper bound on how far two nodes' clocks have differed, which is three times the largest
// clock error observed. A factor of two covers clocks that are wrong in opposite directions. The rest allows for a
// node that corrects its time from peers whose clocks are also wrong.
func (c *Cluster) maxClockSkew() time.Duration {
	return 3 * min(time.Duration(c.clockError.Load()), 50*365*24*time.Hour)
}
