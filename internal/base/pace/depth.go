package pace

import "time"

const (
	// MinReadLimit is how many reads may always be at the disk.
	MinReadLimit = 4
	// slowRead is the least time from which a read counts as having queued at the disk. It is also how often
	// the depth may double.
	slowRead = 100 * time.Millisecond
	// The time of a read that had the disk nearly to itself counts for baselineLifetime. Without a newer one the depth
	// then falls until there is one.
	baselineLifetime = 5 * time.Second
	// limitLifetime is how long a depth holds after it was last changed or confirmed.
	limitLifetime = 10 * time.Second
)

// A ReadLimiter bounds the reads that are at a disk at once, from the moment that they queue there. No deadline takes a read
// out of the kernel's queue, and the syncs of the log wait in it too.
//
// Sustained queueing halves the depth, and a time without it doubles the depth. A disk that is slow, but serves many
// reads side by side, keeps its depth: there a read takes no longer among many than alone.
//
// The zero Depth bounds nothing. It is not safe for concurrent use.
type ReadLimiter struct {
	limit      int
	limitSetAt time.Time // when reads was last changed or confirmed
	// baseline is the longest that a read has lately taken which began with fewer than MinReadLimit others.
	baseline   time.Duration
	baselineAt time.Time
	check      queueCheck
}

// Limit is how many reads may be at the disk now, or 0 for any number.
func (d *ReadLimiter) Limit(now time.Time) int {
	if now.Sub(d.limitSetAt) > limitLifetime {
		return 0
	}
	return d.limit
}

// NoteRead notes that a read has ended, which had begun beside so many others. waiting says that the limit holds reads back.
func (d *ReadLimiter) NoteRead(now time.Time, took time.Duration, concurrent int, hasWaiters bool) {
	if now.Sub(d.baselineAt) > baselineLifetime {
		d.baseline = 0
	}
	if concurrent < MinReadLimit && took > d.baseline {
		d.baseline = took
		d.baselineAt = now
	}
	limit := d.Limit(now)
	queued := IsSlow(took) && took > 2*d.baseline
	if queued && !d.IsChecking() {
		d.check = queueCheck{from: now, minConcurrent: concurrent}
		if limit == 0 {
			// After a single stall of the disk, all reads that it held up end together. They do not count.
			d.check.from = now.Add(slowRead)
		}
	}
	sustained := false
	if d.IsChecking() {
		d.check.addRead(now, took, concurrent, queued)
		sustained = d.check.isMostlyQueued()
	}
	switch {
	case sustained && d.check.isComplete(now):
		d.limit = max(d.check.minConcurrent/2, MinReadLimit)
		if limit > 0 {
			d.limit = min(d.limit, limit)
		}
		d.limitSetAt = now
	case !sustained && hasWaiters && limit > 0 && now.Sub(d.limitSetAt) > max(slowRead, 2*d.baseline):
		d.limit = 2 * limit
		d.limitSetAt = now
	}
	if d.check.isComplete(now) || (!queued && now.Sub(d.check.from) > checkTimeout) {
		d.check = queueCheck{}
	}
}

// IsChecking reports whether d is finding out if a slow read was a sign of queueing.
func (d *ReadLimiter) IsChecking() bool { return !d.check.from.IsZero() }

// IsSlow reports whether a read that took so long may have queued. A Depth needs to know of quicker reads only
// while it has a limit or is checking.
func IsSlow(took time.Duration) bool { return took > slowRead }

const (
	// A queueCheck is complete once it has lasted for slowRead and has seen minQueuedReads.
	minQueuedReads = 4
	// checkTimeout is the time after which a quick read ends a queueCheck that is still incomplete.
	checkTimeout = time.Second
	// queuedShare is the share of all read time that queued reads must take for a limit to be lowered.
	queuedShare = 0.9
)

// A queueCheck observes the reads that follow a slow one, to tell a queue from an outlier. It compares their
// time rather than their number, because hits in the page cache stay quick even on a throttled volume.
type queueCheck struct {
	from          time.Time // reads that end earlier do not count
	totalTime     time.Duration
	queuedTime    time.Duration
	queuedReads   int
	minConcurrent int // the fewest concurrent reads with which one has queued
}

func (c *queueCheck) addRead(now time.Time, took time.Duration, concurrent int, queued bool) {
	if now.Before(c.from) {
		return
	}
	c.totalTime += took
	if queued {
		c.queuedTime += took
		c.queuedReads++
		c.minConcurrent = min(c.minConcurrent, concurrent)
	}
}

func (c *queueCheck) isMostlyQueued() bool {
	return float64(c.queuedTime) > queuedShare*float64(c.totalTime)
}

func (c *queueCheck) isComplete(now time.Time) bool {
	return c.queuedReads >= minQueuedReads && now.Sub(c.from) >= slowRead
}
