package move

import (
	"cmp"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/cluster/fleet"
)

const (
	// pageBytes is the size of a page at full speed.
	pageBytes = 768 << 10
	// smallPageBytes is the least that a page counts as, for its pause and for its memory.
	smallPageBytes = 64 << 10
	// A page may look at one record for every lookBytes of its size.
	lookBytes = 16
	// leastRate is the bytes a second below which pauses do not slow full pages. On a crowded machine
	// most of the time that a page takes is spent waiting for a core, and pauses multiply that.
	leastRate = 4 << 20
	// assumedRate is the bytes a second that Takes reckons with for one node under load.
	assumedRate = 32 << 20
)

// jobOf is what pages are paced as.
func jobOf(fill bool) pace.Job {
	if fill {
		return pace.Heal
	}
	return pace.Move
}

// hurried reports whether a move has to end within a grace period, and so must not yield to callers.
func (m *Mover) hurried() bool {
	v := m.cluster.View()
	return fleet.Stopping(v.Epoch, func(i int) bool { return v.Nodes[i].Up() }) != ""
}

// pageSize is the most that this node wants to send or get at once.
func (m *Mover) pageSize(job pace.Job) uint64 {
	if m.hurried() {
		return pageBytes
	}
	return uint64(m.store.Throttle.Grant(job).Step(pageBytes))
}

// restAfter is the pause after a page that took this node so long to store. The sources rest during it too.
func (x *pass) restAfter(pg *page, worked time.Duration) time.Duration {
	if x.hurried() {
		return 0
	}
	rest := max(pg.pause, x.store.Throttle.Rest(jobOf(x.fill != nil), worked))
	return min(rest, atRate(int64(max(pg.bytes, smallPageBytes)), leastRate))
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
