package kvtest

import (
	"sync/atomic"
	"time"
)

// A skewedClock is a node's wall clock: wrong by an offset, and fast by a share.
type skewedClock struct {
	offset atomic.Int64 // nanoseconds
	drift  atomic.Int64 // parts per million
	since  atomic.Int64 // virtual nanoseconds when drift was set
}

// Skew sets node i's clock wrong by d, and ends its drift.
func (c *Cluster) Skew(i int, d time.Duration) {
	k := &c.nodes[i].clock
	k.drift.Store(0)
	k.offset.Store(int64(d))
}

// Drift lets node i's clock run fast by ppm parts in a million from now on.
func (c *Cluster) Drift(i int, ppm int64) {
	k, now := &c.nodes[i].clock, c.Now()
	k.offset.Store(int64(k.offsetAt(now)))
	k.since.Store(int64(now))
	k.drift.Store(ppm)
}

// offsetAt is how wrong the clock is.
func (k *skewedClock) offsetAt(now time.Duration) time.Duration {
	drift := int64(now-time.Duration(k.since.Load())) / 1e6 * k.drift.Load()
	return time.Duration(k.offset.Load() + drift)
}

// now is the node's wall clock.
func (n *Node) now() time.Time { return time.Now().Add(n.clock.offsetAt(n.c.Now())) }

// trackClockError notes how wrong a wall clock is whenever it is read.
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

// maxClockSkew bounds how far two nodes have disagreed about the time: each by the largest error, and one
// that corrects its clock by the others has measured theirs with an error of its own.
func (c *Cluster) maxClockSkew() time.Duration {
	return 3 * min(time.Duration(c.clockError.Load()), 50*365*24*time.Hour)
}
