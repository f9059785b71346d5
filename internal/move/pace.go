package move

import (
	"cmp"
	"time"
)

const (
	// pageBytes is the size of a page, and busyPageBytes that while clients are at work: a call
	// may have to wait for one page, on a core or on a connection.
	pageBytes, busyPageBytes = 768 << 10, 64 << 10
	// busyFillBytes is the latter in a fill, which clients cannot be spared so much.
	busyFillBytes = 256 << 10
	// While clients are at work, a move gets one part in busyShare of the time. A fill gets
	// one in fillShare: until it ends, a replica is missing.
	busyShare, fillShare = 10, 2
	// A page may look at one record for every lookBytes of its size.
	lookBytes = 16
	// leastRate is the bytes a second below which pauses do not slow full pages. On a crowded machine
	// most of the time that a page takes is spent waiting for a core, and pauses multiply that.
	leastRate = 4 << 20
	// assumedRate is the bytes a second that Takes reckons with for one node under load.
	assumedRate = 2 << 20
)

// pageSize is the most that this node wants to send or get at once.
func (m *Mover) pageSize(fill bool) uint64 {
	switch {
	case !m.store.Throttle.Busy():
		return pageBytes
	case fill:
		return busyFillBytes
	}
	return busyPageBytes
}

// pauseAfter is how long a move should rest after it took a core of this node for worked.
func (m *Mover) pauseAfter(worked time.Duration) time.Duration {
	if !m.store.Throttle.Busy() {
		return 0
	}
	return min(worked*(busyShare-1), time.Second)
}

// Takes estimates how long a node takes to pull so many bytes while clients are at work.
func (m *Mover) Takes(bytes int64) time.Duration {
	return atRate(bytes, min(cmp.Or(m.cfg.BytesPerSecond, assumedRate), assumedRate)).Round(time.Second) + time.Second
}

// atRate is how long bytes take at a rate; 0 is any rate.
func atRate(bytes, perSecond int64) time.Duration {
	if perSecond == 0 {
		return 0
	}
	return time.Duration(min(float64(bytes)/float64(perSecond), 1e9) * float64(time.Second))
}
