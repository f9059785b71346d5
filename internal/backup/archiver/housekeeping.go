package archiver

import (
	"context"
	"math"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

// Housekeeping is the work that adds no restorable time: compacting log segments, renewing base backups and pruning.
// While the application is active, its traffic is limited to a multiple of the log's. So it keeps up with a steady
// load, and the backlog of a bulk load is spread over a long time.

const (
	// housekeepingFactor is the ratio of housekeeping's traffic to the log's. minHousekeepingRate is added, in bytes
	// per second.
	housekeepingFactor  = 4
	minHousekeepingRate = 1 << 20
	// housekeepingBurstBytes is the traffic that needs no pause.
	housekeepingBurstBytes = 16 << 20
	// A byte written counts as much as readsPerWrite bytes read.
	readsPerWrite = 4
	// The log's rate is averaged over both of these periods, and the lower result applies. Housekeeping thus competes
	// neither with a burst of writes nor with the calls that follow it.
	shortRatePeriod = 5 * time.Second
	longRatePeriod  = 20 * time.Minute

	// Housekeeping is overdue if more than maxWaitingSegments log segments wait for compaction, or more than
	// maxWaitingSmallSegments small ones. Each segment costs a restore memory and requests.
	maxWaitingSegments      = 1280
	maxWaitingSmallSegments = 128
)

// A logRate estimates how many bytes per second the node uploads as log segments.
type logRate struct {
	short, long float64
	at          time.Time
}

func (r *logRate) add(now time.Time, bytes int64) {
	passed := now.Sub(r.at).Seconds()
	r.short = r.short*math.Exp(-passed/shortRatePeriod.Seconds()) + float64(bytes)/shortRatePeriod.Seconds()
	r.long = r.long*math.Exp(-passed/longRatePeriod.Seconds()) + float64(bytes)/longRatePeriod.Seconds()
	r.at = now
}

func (r *logRate) sustainedBytesPerSecond(now time.Time) float64 {
	r.add(now, 0)
	return min(r.short, r.long)
}

// A trafficBudget is a leaky bucket for housekeeping's traffic.
type trafficBudget struct {
	bytes float64
	at    time.Time
}

// charge adds traffic, and returns how long the job must pause to stay within the given bytes per second.
func (b *trafficBudget) charge(now time.Time, bytes int64, bytesPerSecond float64) time.Duration {
	b.bytes = max(b.bytes-now.Sub(b.at).Seconds()*bytesPerSecond, 0) + float64(bytes)
	b.at = now
	return time.Duration(max(b.bytes-housekeepingBurstBytes, 0) / bytesPerSecond * float64(time.Second)).Round(time.Millisecond)
}

func (a *Archiver) weightedTrafficBytes() int64 {
	read, written := a.Remote.BulkTraffic()
	return written + read/readsPerWrite
}

// newHousekeepingPacer returns a function that a housekeeping job calls between its steps. The function returns
// errInterrupted once a gap in the archived log or a change of owners calls for more urgent work.
func (m *maintenanceWorker) newHousekeepingPacer(ctx context.Context) func() error {
	a := m.archiver
	pause := a.newPacer(ctx)
	waiting, small := archive.CountSegmentsToCompact(m.ownSegments, a.Keep)
	charged := a.weightedTrafficBytes()
	// However little is written, the base backups must be renewed and verified within the grace period.
	renewalRate := float64(a.store.Engine().Metrics().TableBytes) / archive.RetentionGracePeriod(a.Keep).Seconds()
	return func() error {
		for a.currentStreamAndPlacement() == m.audited {
			traffic := a.weightedTrafficBytes() - charged
			charged += traffic
			a.mu.Lock()
			isOverdue := waiting+len(a.mu.newSegments) > maxWaitingSegments || small > maxWaitingSmallSegments
			rate := minHousekeepingRate + renewalRate + housekeepingFactor*a.mu.logRate.sustainedBytesPerSecond(run.Now())
			a.mu.Unlock()
			// The job also hurries if it holds up an audit on which coverage may depend.
			if isOverdue || m.auditWanted.Load() || !m.behindSince.IsZero() {
				return pause(pace.Verify)
			}
			if err := pause(pace.Routine); err != nil || !a.store.Throttle.IsBusy() {
				return err
			}
			wait := m.budget.charge(run.Now(), traffic, rate)
			if wait == 0 {
				return nil
			}
			_ = run.Pause(ctx, min(wait, minRecheckDelay))
			pause = a.newPacer(ctx) // The wait must not count as work.
		}
		return errInterrupted
	}
}

// mayCompactNow reports whether no other work of this node goes before compacting the given segments of its log.
func (m *maintenanceWorker) mayCompactNow(inputs []*archive.Upload) bool {
	waiting, _ := archive.CountSegmentsToCompact(m.ownSegments, m.archiver.Keep)
	switch {
	case inputs == nil:
		return false
	case waiting > maxWaitingSegments:
		return true
	case !m.behindSince.IsZero():
		return !m.unfinished && !m.archiver.hasGapToFill() && !archive.IsLargeCompaction(inputs)
	}
	// A new base backup goes first. It costs less, and a restore of the latest state then skips these segments.
	return !m.unfinished || !archive.IsLargeCompaction(inputs)
}

// compactOwnLog compacts this node's log segments until none are due, or other work is.
func (m *maintenanceWorker) compactOwnLog(ctx context.Context) {
	for {
		inputs := archive.NextSegmentsToCompact(m.ownSegments, false, m.archiver.Keep)
		if !m.mayCompactNow(inputs) {
			return
		}
		var err error
		m.ownSegments, err = m.compactLogSegments(ctx, m.ownSegments, inputs)
		m.handleCleanupResult(ctx, err)
		isAuditDue := m.auditWanted.Load() || (!m.unfinished && run.Now().After(m.nextAuditTime()))
		if err != nil || isAuditDue {
			return
		}
	}
}
