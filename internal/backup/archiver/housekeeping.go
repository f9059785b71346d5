package archiver

import (
	"context"
	"math"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
)

// This file throttles housekeeping: compacting log segments, renewing base backups and pruning. This work can wait,
// because new writes are backed up without it. While the application is active, housekeeping may use a fixed
// multiple of the bandwidth of log uploads. That keeps up with a steady load. After a bulk load, housekeeping
// catches up gradually.

const (
	// Archive housekeeping may transfer housekeepingFactor bytes for each byte of uploaded log, plus
	// minHousekeepingRate bytes per second.
	housekeepingFactor  = 4
	minHousekeepingRate = 1 << 20
	// housekeepingBurstBytes is how many bytes housekeeping may transfer in a burst before it is throttled.
	housekeepingBurstBytes = 16 << 20
	// For throttling, one byte written to the bucket counts as much as readsPerWrite bytes read from it.
	readsPerWrite = 4
	// Housekeeping gets bandwidth in proportion to the rate of log uploads. That rate is the lower of two moving
	// averages, over shortRatePeriod and longRatePeriod, so it rises slowly and falls quickly. Housekeeping thus
	// competes neither with a burst of writes nor with the calls that follow the burst.
	shortRatePeriod = 5 * time.Second
	longRatePeriod  = 20 * time.Minute

	// Compaction is overdue if more than maxWaitingSegments log segments are waiting for it, or more than
	// maxWaitingSmallSegments small ones. The numbers are limited because a restore needs memory and bucket
	// requests for each segment. The second limit does not apply beside callers who write little, because the usual
	// bandwidth then shrinks the backlog too, and does not delay them.
	maxWaitingSegments      = 1280
	maxWaitingSmallSegments = 128
)

// A logUploadRateMeter estimates how many bytes per second the node uploads as log segments.
type logUploadRateMeter struct {
	short, long float64
	at          time.Time
}

func (r *logUploadRateMeter) add(now time.Time, bytes int64) {
	passed := now.Sub(r.at).Seconds()
	r.short = r.short*math.Exp(-passed/shortRatePeriod.Seconds()) + float64(bytes)/shortRatePeriod.Seconds()
	r.long = r.long*math.Exp(-passed/longRatePeriod.Seconds()) + float64(bytes)/longRatePeriod.Seconds()
	r.at = now
}

func (r *logUploadRateMeter) sustainedBytesPerSecond(now time.Time) float64 {
	r.add(now, 0)
	return min(r.short, r.long)
}

// A bandwidthLimiter is a leaky-bucket rate limiter for the bytes that archive housekeeping transfers.
type bandwidthLimiter struct {
	bytes float64
	at    time.Time
}

// chargeAndComputePause adds traffic, and returns how long the job must pause to stay within the given bytes per
// second.
func (b *bandwidthLimiter) chargeAndComputePause(now time.Time, bytes int64, bytesPerSecond float64) time.Duration {
	b.bytes = max(b.bytes-now.Sub(b.at).Seconds()*bytesPerSecond, 0) + float64(bytes)
	b.at = now
	return time.Duration(max(b.bytes-housekeepingBurstBytes, 0) / bytesPerSecond * float64(time.Second)).Round(time.Millisecond)
}

// housekeepingBytesUsed returns the bucket traffic so far that counts against the housekeeping limit: the bytes
// written, plus 1/readsPerWrite of the bytes read. Uploads of new log segments are not counted.
func (a *Archiver) housekeepingBytesUsed() int64 {
	read, written := a.Remote.BulkBytesTransferred()
	return written + read/readsPerWrite
}

// newHousekeepingPacer returns a function that a housekeeping job calls between its steps. The function returns
// errInterrupted once a gap in the archived log or a change of owners calls for more urgent work.
func (m *maintenanceWorker) newHousekeepingPacer(ctx context.Context) (pauseBetweenSteps func() error) {
	a := m.archiver
	pause := a.newPacer(ctx)
	waiting, small := archive.CountSegmentsToCompact(m.ownSegments, a.Keep)
	charged := a.housekeepingBytesUsed()
	// Base backups must be renewed and verified even if there are few writes. Allow enough extra bandwidth to
	// transfer the whole store once per RetentionGracePeriod, which is a day at most.
	renewalRate := float64(a.store.Engine().Metrics().TableBytes) / archive.RetentionGracePeriod(a.Keep).Seconds()
	return func() error {
		for a.currentLogStreamAndEpoch() == m.audited {
			traffic := a.housekeepingBytesUsed() - charged
			charged += traffic
			a.mu.Lock()
			isOverdue := waiting+len(a.mu.newSegments) > maxWaitingSegments
			rate := minHousekeepingRate + renewalRate + housekeepingFactor*a.mu.logRate.sustainedBytesPerSecond(time.Now())
			a.mu.Unlock()
			if small > maxWaitingSmallSegments && !a.hasLightCallers() {
				isOverdue = true
			}
			// Skip the bandwidth limit if compaction is overdue. Also skip it if the archive may lack data, because
			// this same goroutine must upload that data, and can do so only after the current housekeeping job.
			if isOverdue || m.auditWanted.Load() || !m.behindSince.IsZero() {
				return pause(pace.Verify)
			}
			if err := pause(pace.Routine); err != nil || !a.store.Throttle.IsBusyWithClients() {
				return err
			}
			wait := m.budget.chargeAndComputePause(time.Now(), traffic, rate)
			if wait == 0 {
				return nil
			}
			_ = run.Pause(ctx, min(wait, minRecheckDelay))
			// Start a new pacer, because the old one would count the sleep as working time.
			pause = a.newPacer(ctx)
		}
		return errInterrupted
	}
}

// mayCompactNow reports whether the given log segments should be compacted now. They always should if more than
// maxWaitingSegments are waiting. Otherwise:
//   - A large compaction waits until no backup is pending and the archive has all of this node's data.
//   - A small one waits only if the archive lacks some of that data, and this node still has backups to upload.
func (m *maintenanceWorker) mayCompactNow(inputs []*archive.Upload) bool {
	waiting, _ := archive.CountSegmentsToCompact(m.ownSegments, m.archiver.Keep)
	switch {
	case inputs == nil:
		return false
	case waiting > maxWaitingSegments:
		return true
	case !m.behindSince.IsZero():
		return !m.unfinished && !m.archiver.hasUnfilledLogGap() && !archive.IsLargeCompaction(inputs)
	}
	// Postpone a large compaction while a base backup is pending. The backup costs less than the compaction, and
	// once it is uploaded, a restore of the latest state no longer reads these log segments.
	return !m.unfinished || !archive.IsLargeCompaction(inputs)
}

// compactOwnLog compacts this node's uploaded log segments. It stops early if mayCompactNow gives other work
// priority, or if a check of the bucket becomes due.
func (m *maintenanceWorker) compactOwnLog(ctx context.Context) {
	for {
		inputs := archive.NextSegmentsToCompact(m.ownSegments, false, m.archiver.Keep)
		if !m.mayCompactNow(inputs) {
			return
		}
		var err error
		m.ownSegments, err = m.compactLogSegments(ctx, m.ownSegments, inputs)
		m.recordPruneOrCompactResult(ctx, err)
		isAuditDue := m.auditWanted.Load() || (!m.unfinished && time.Now().After(m.nextAuditTime()))
		if err != nil || isAuditDue {
			return
		}
	}
}
