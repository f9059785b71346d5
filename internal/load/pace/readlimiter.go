package pace

import "time"

const (
	// MinReadLimit is the number of concurrent disk reads that is always allowed.
	MinReadLimit = 4
	// slowReadThreshold is the latency above which a read may have queued at the disk. It is also the minimum interval
	// between doublings of the read limit.
	slowReadThreshold = 100 * time.Millisecond
	// baselineLifetime is how long a measurement of the disk's latency under light load stays valid. Without a
	// valid measurement, every slow read is blamed on queueing. That lowers the concurrency limit until the load is
	// light enough to measure again.
	baselineLifetime = 5 * time.Second
	// limitLifetime is how long a read limit stays in force after it was last changed or confirmed.
	limitLifetime = 10 * time.Second
)

// A ReadLimiter limits concurrent disk reads once they start to queue at the disk. The kernel's queue must stay
// short, because reads in it cannot be canceled, and WAL syncs wait behind them.
//
// Sustained queueing halves the limit, and a period without queueing doubles it. Slowness alone does not count as
// queueing: reads must take much longer than they do under light load. A slow disk that serves many reads in
// parallel therefore keeps its concurrency.
//
// The zero value imposes no limit. A ReadLimiter is not safe for concurrent use.
type ReadLimiter struct {
	limit int
	// limitSetAt is when limit was last computed, even if its value stayed the same.
	limitSetAt time.Time
	// baseline is the highest recent read latency under light load. The load is light if a read starts with fewer
	// than MinReadLimit other reads in flight.
	baseline   time.Duration
	baselineAt time.Time
	check      congestionCheck
}

// MaxConcurrentReads returns the current maximum number of concurrent reads, or 0 if there is no limit.
func (d *ReadLimiter) MaxConcurrentReads(now time.Time) int {
	if now.Sub(d.limitSetAt) > limitLifetime {
		return 0
	}
	return d.limit
}

// RecordRead records a finished read and adjusts the limit. concurrent is the number of other reads that were in
// flight when the read started. hasWaiters is set if the limit is currently delaying reads.
func (d *ReadLimiter) RecordRead(now time.Time, took time.Duration, concurrent int, hasWaiters bool) {
	if now.Sub(d.baselineAt) > baselineLifetime {
		d.baseline = 0
	}
	if concurrent < MinReadLimit && took > d.baseline {
		d.baseline = took
		d.baselineAt = now
	}
	limit := d.MaxConcurrentReads(now)
	queued := IsSlowRead(took) && took > 2*d.baseline
	// A single slow read may be an outlier. Before lowering the limit, start a congestion check to observe more
	// reads. If a check was already running when this read began and has seen no queueing, replace it as a false
	// alarm.
	unrelated := d.check.queuedReads == 0 && now.Add(-took).After(d.check.from)
	if queued && (!d.IsCheckingCongestion() || unrelated) {
		d.check = congestionCheck{from: now, minConcurrent: concurrent}
		if limit == 0 {
			// Wait a moment before measuring congestion. After a single disk stall, all blocked reads finish
			// together, which would look like sustained queueing.
			d.check.from = now.Add(slowReadThreshold)
		}
	}
	sustained := false
	if d.IsCheckingCongestion() {
		d.check.addRead(now, took, concurrent, queued)
		sustained = d.check.isDominatedByQueuedReads()
	}
	switch {
	case sustained && d.check.isComplete(now):
		d.limit = max(d.check.minConcurrent/2, MinReadLimit)
		if limit > 0 {
			d.limit = min(d.limit, limit)
		}
		d.limitSetAt = now
	case !sustained && hasWaiters && limit > 0 && now.Sub(d.limitSetAt) > max(slowReadThreshold, 2*d.baseline):
		d.limit = 2 * limit
		d.limitSetAt = now
	}
	if d.check.isComplete(now) || (!queued && now.Sub(d.check.from) > checkTimeout) {
		d.check = congestionCheck{}
	}
}

// IsCheckingCongestion reports whether the limiter is observing reads to decide whether a recent slow read was caused by
// queueing.
func (d *ReadLimiter) IsCheckingCongestion() bool { return !d.check.from.IsZero() }

// IsSlowRead reports whether a read with the given latency may have queued at the disk. Callers may skip
// ReadLimiter.RecordRead for faster reads, unless the limiter has a limit in force or is checking for congestion.
func IsSlowRead(took time.Duration) bool { return took > slowReadThreshold }

const (
	// minQueuedReads is how many reads must have queued at the disk before the limiter decides whether the disk is
	// congested.
	minQueuedReads = 4
	// checkTimeout is how long a check for disk congestion may remain inconclusive. After that, the next fast read
	// cancels the check.
	checkTimeout = time.Second
	// queuedShare is the threshold for lowering the concurrency limit. Reads that queued at the disk must account
	// for this fraction of the total duration of all reads.
	queuedShare = 0.9
)

// A congestionCheck observes the disk reads that follow a slow read, to distinguish sustained queueing from an outlier.
// It weighs reads by duration instead of counting them, because page cache hits stay fast even on a throttled
// volume.
type congestionCheck struct {
	// from is the start of the check. Reads that finish earlier are ignored.
	from        time.Time
	totalTime   time.Duration
	queuedTime  time.Duration
	queuedReads int
	// minConcurrent is the lowest concurrency at which a read had to wait for the disk during this check. A read's
	// concurrency is the number of other reads that were in flight when it started.
	minConcurrent int
}

func (c *congestionCheck) addRead(now time.Time, took time.Duration, concurrent int, queued bool) {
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

func (c *congestionCheck) isDominatedByQueuedReads() bool {
	return float64(c.queuedTime) > queuedShare*float64(c.totalTime)
}

func (c *congestionCheck) isComplete(now time.Time) bool {
	return c.queuedReads >= minQueuedReads && now.Sub(c.from) >= slowReadThreshold
}
