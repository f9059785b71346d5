package pace

import "time"

const (
	// LeastDepth is how many reads may always be at the disk.
	LeastDepth = 4
	// slowRead is the least time from which a read counts as having queued at the disk. It is also how often
	// the depth may double.
	slowRead = 100 * time.Millisecond
	// The time of a read that had the disk nearly to itself counts for aloneFor. Without a newer one the depth
	// then falls until there is one.
	aloneFor = 5 * time.Second
	// depthFor is how long a depth holds after it was last changed or confirmed.
	depthFor = 10 * time.Second
)

// A Depth bounds the reads that are at a disk at once, from the moment that they queue there. No deadline takes a read
// out of the kernel's queue, and the syncs of the log wait in it too.
//
// A read that has queued halves the depth, and a time without one doubles it. A disk that is slow, but serves many
// reads side by side, keeps its depth: there a read takes no longer among many than alone.
//
// The zero Depth bounds nothing. It is not safe for concurrent use.
type Depth struct {
	reads int
	set   time.Time // when reads was last changed or confirmed
	// alone is the longest that a read has lately taken which began with fewer than LeastDepth others.
	alone   time.Duration
	aloneAt time.Time
}

// Limit is how many reads may be at the disk now, or 0 for any number.
func (d *Depth) Limit(now time.Time) int {
	if now.Sub(d.set) > depthFor {
		return 0
	}
	return d.reads
}

// Read notes that a read has ended, which had begun beside so many others. waiting says that the limit holds reads back.
func (d *Depth) Read(now time.Time, took time.Duration, beside int, waiting bool) {
	if now.Sub(d.aloneAt) > aloneFor {
		d.alone = 0
	}
	if beside < LeastDepth && took > d.alone {
		d.alone, d.aloneAt = took, now
	}
	limit := d.Limit(now)
	switch {
	case IsSlow(took) && took > 2*d.alone:
		half := max(beside/2, LeastDepth)
		if limit == 0 || half < limit {
			limit = half
		}
		d.reads, d.set = limit, now
	case waiting && limit > 0 && now.Sub(d.set) > max(slowRead, 2*d.alone):
		d.reads, d.set = 2*limit, now
	}
}

// IsSlow reports whether a read that took so long can begin a limit. While there is none, a Depth needs no other reads.
func IsSlow(took time.Duration) bool { return took > slowRead }
