package archiver

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/vclock"
)

// A crash or an overflow of the upload buffer leaves a gap in the node's archived log. An incremental backup fills
// the gap from the node's disk. That backup must include deletes, so the store retains all tombstones written after
// the retention pin, the point up to which its writes are archived (rule: archive-pin).
//
// The archive itself shows which gaps are still open (archive.LogGap). The node also tracks the range of timestamps
// that the missing records can have, so that the backup can skip all other records (rule: archive-gap).

const (
	// floorInterval is how often the node saves a lower bound for the timestamps of its future writes. After a
	// crash, only the records above that bound need to be backed up.
	floorInterval = 5 * time.Second
	// floorLag is subtracted from the current time when the node saves a lower bound for the timestamps of its
	// future writes. It allows for writes that already have a timestamp but have not arrived yet.
	floorLag = 2 * time.Second
	// maxGapBounds limits the number of log gaps whose timestamp ranges the node remembers. At the limit, the
	// second oldest range is forgotten. The oldest is kept, because it also covers the later gaps.
	maxGapBounds = 64

	// maxWaitForUploadingMember limits how long a node waits, after a change of owners, for the log of a member
	// whose archiving works. That log may make a new base backup unnecessary.
	maxWaitForUploadingMember = 10 * time.Minute
	// maxWaitForFailingMember limits how long a node waits, after a change of owners, for the log of a member whose
	// archiving has failed or that does not answer.
	maxWaitForFailingMember = 30 * time.Second
	// maxMoveDelay limits how long a partition move waits for members to fill the gaps in their archived logs.
	// Package move quotes this limit in its progress reports.
	maxMoveDelay = 2 * time.Minute
)

// A gapTimestampRange bounds the timestamps of the records that may be missing from the archived log. The
// timestamps lie in (Stamp, ceiling]. The bounds apply to the records logged after the time in the Through field,
// and before the node's current log stream began.
type gapTimestampRange struct {
	store.UnarchivedTimestampBound
	ceiling uint64
	// generation is used to detect that the node has lost data since this timestamp range was recorded. The range
	// is then invalid, because recovery restores records of any age without logging them.
	generation store.EpochAndLossCount
}

// A gapFillingBackup describes an incremental backup that supplies the records missing from the node's archived log.
type gapFillingBackup struct {
	gapTimestampRange
	pin   *store.ArchivePosition
	epoch uint64
	// needsLogFrom is set if the planned backup may omit the writes made after the gap, because the archived log
	// has them. It is the time at which the log resumed, or zero. It is stored as the backup's start time, so that a
	// restore also reads the log from then on.
	needsLogFrom int64
}

// loadGapTimestampRanges loads the timestamp ranges of the writes that may have gone unarchived before the node
// restarted. Only the lower bounds are on disk, so the ranges have no upper bound.
func (a *Archiver) loadGapTimestampRanges() {
	for _, floor := range a.store.Floors.LoadFromDisk() {
		a.mu.gapBounds = append(a.mu.gapBounds, gapTimestampRange{floor, math.MaxUint64, a.store.EpochAndLossCount(0)})
	}
}

// recordBufferOverflow remembers the timestamp range of the records that a full upload buffer has dropped. If
// earlier gaps in the log are still unfilled, their ranges are widened to cover all writes up to the end of the new
// gap. The arguments are the last log segment before the overflow, and the first batch after it.
func (a *Archiver) recordBufferOverflow(ended store.ArchivedSegment, next *logBatch) {
	bound := gapTimestampRange{
		UnarchivedTimestampBound: store.UnarchivedTimestampBound{Stream: ended.Stream, Through: ended.Through,
			Stamp: next.gap.floorOfDropped},
		ceiling:    next.gap.ceiling,
		generation: a.store.EpochAndLossCount(0),
	}
	pin := a.store.Pin.PinnedPosition()
	isRecovering := a.store.Damage.NeedsRecovery()
	a.mu.Lock()
	defer a.mu.Unlock()
	if pin == nil || pin.Stream == ended.Stream {
		a.mu.gapBounds = nil
	}
	for i := range a.mu.gapBounds {
		earlier := &a.mu.gapBounds[i]
		earlier.Stamp = min(earlier.Stamp, next.gap.floorOfStream)
		earlier.ceiling = max(earlier.ceiling, bound.ceiling)
	}
	if len(a.mu.gapBounds) == maxGapBounds {
		a.mu.gapBounds = slices.Delete(a.mu.gapBounds, 1, 2)
	}
	if !isRecovering {
		a.mu.gapBounds = append(a.mu.gapBounds, bound)
	}
}

// newLogGapFinder returns a function that finds, for partition p, the oldest gap in this node's archived log that
// an incremental backup can fill.
func (s *bucketAuditState) newLogGapFinder() func(p int, ownersSince uint64) archive.LogGap {
	if s.pin == nil || s.pin.Stream == s.last.Stream {
		return func(int, uint64) archive.LogGap { return archive.LogGap{} }
	}
	return s.history.NewLogGapFinder(archive.LogPosition{Stream: s.pin.Stream, Through: s.pin.Through, Epoch: s.pin.Epoch}, s.last)
}

// planUploadForOldestLogGap plans an incremental backup of the partitions with the oldest gap in their archived log. Taking
// the oldest first prevents starvation if the upload buffer keeps overflowing.
func (m *maintenanceWorker) planUploadForOldestLogGap(s *bucketAuditState, gaps map[int]archive.LogGap) uploadTask {
	if len(gaps) == 0 {
		return uploadTask{}
	}
	oldest := slices.MinFunc(slices.Collect(maps.Values(gaps)), func(a, b archive.LogGap) int {
		return cmp.Or(cmp.Compare(a.Archived.Through, b.Archived.Through), cmp.Compare(a.Epoch, b.Epoch))
	})
	return uploadTask{
		kind:       archive.IncrementalBackup,
		gap:        m.archiver.planBackupForGap(s, oldest),
		partitions: s.Ring.Select(func(p int) bool { return gaps[p] == oldest }),
	}
}

// planBackupForGap plans the smallest incremental backup that fills a gap in the archived log. If the missing
// records' timestamps are unknown, the backup uses the tombstone GC horizons from before the gap (s.pin.Horizons),
// and includes every newer record.
func (a *Archiver) planBackupForGap(s *bucketAuditState, gap archive.LogGap) *gapFillingBackup {
	fill := &gapFillingBackup{pin: s.pin, epoch: gap.Epoch}
	fill.ceiling = math.MaxUint64
	fill.generation = a.store.EpochAndLossCount(0)
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, bound := range a.mu.gapBounds {
		// Find a timestamp range that contains the records missing from the log. A remembered range applies if
		// its log position is at or before the start of the gap. Use the last such range, which is the narrowest.
		applies := bound.Through < gap.Archived.From || (bound.Stream == gap.Stream && bound.Through <= gap.Archived.Through)
		if applies && bound.generation == fill.generation && s.history.HasAllLogSegmentsUpTo(s.last) {
			fill.gapTimestampRange = bound
			fill.needsLogFrom = s.last.StreamBegan
		}
	}
	fill.Stream = gap.Stream
	// Choose the time after which the backup contains all changes, including deletes. This time must not precede
	// the retention pin (s.pin), because the store retains tombstones only from there on. The backup also omits all
	// records at or below the tombstone GC horizons that were saved with the pin.
	fill.Through = max(fill.Through, gap.Archived.From, min(s.pin.Through, gap.Archived.Through))
	// Include all records with timestamps after the start of the gap. A future restore may use a base backup that
	// is complete only up to a time T inside the gap. If the log before the gap has been pruned by then, this
	// incremental backup must supply the records after T.
	fill.Stamp = min(fill.Stamp, vclock.NewStamp(archive.TimeFromMillis(fill.Through)))
	return fill
}

// saveUnarchivedTimestampBounds periodically saves a lower bound for the timestamps of the writes that are not archived
// yet. After a crash, the node then has to back up only the records above that bound.
func (a *Archiver) saveUnarchivedTimestampBounds() {
	var saved uint64
	for a.life.SleepUnlessStopped(floorInterval + a.store.Self.TimerJitter()) {
		stamp := min(a.collector.highestLoggedTimestamp(), a.store.Clock.TimestampAtNowPlus(-floorLag))
		began := a.store.EpochAndLossCount(0)
		if stamp <= saved || a.store.Damage.NeedsRecovery() {
			continue
		}
		if err := a.store.Floors.TrackWritesUpToTimestamp(stamp); err != nil {
			continue
		}
		last := a.awaitNextLogSegment()
		if last == nil {
			return
		}
		// A failure is harmless, because the lower bound that was saved earlier still holds.
		err := a.store.Floors.Save(store.UnarchivedTimestampBound{Stream: last.Stream, Through: last.Through, Stamp: stamp}, began)
		if err == nil {
			saved = stamp
		}
	}
}

// awaitNextLogSegment returns an uploaded log segment that ends after all records logged so far, or nil if the node
// stops first.
func (a *Archiver) awaitNextLogSegment() *archive.Upload {
	lastLogged := a.collector.lastClockReading()
	for a.life.SleepUnlessStopped(time.Second + a.store.Self.TimerJitter()) {
		isCurrent := !a.collector.hasUnarchivedChanges()
		if last := a.lastLogSegment(); isCurrent || last.Through > lastLogged {
			return last
		}
	}
	return nil
}

// hasUnfilledLogGap reports whether the archived log misses writes that this node has yet to upload in an incremental
// backup.
func (a *Archiver) hasUnfilledLogGap() bool {
	last := a.lastLogSegment()
	pin := a.store.Pin.PinnedPosition()
	if pin == nil {
		return false
	}
	hasEarlierGap := pin.Stream != last.Stream && a.logUploader.gapsFilledBeforeStream.Load() != last.Stream
	return hasEarlierGap || a.collector.hasDroppedRecordsSince(last.Through)
}

// maxWaitForPeerLogUploads returns how long to wait for the other members to archive their writes from before the last
// change of owners. It returns 0 if there is no member to wait for.
func (s *bucketAuditState) maxWaitForPeerLogUploads(reports []memberProgressReport) (limit time.Duration) {
	placement := archive.LastOwnershipChangeEpoch(s.Epoch)
	for i, r := range reports {
		// Check whether the member has uploaded its log since the owners changed. A member uploads its log before
		// each audit of the bucket, so it has done so if its last audit saw the current owners (r.Placement).
		isDone := !r.FillsGap && r.Placement >= placement
		switch n := &s.Nodes[i]; {
		case isDone || n.Local() || !n.Up() || !s.HoldsData(i):
		case r.Able:
			return maxWaitForUploadingMember
		default:
			limit = maxWaitForFailingMember
		}
	}
	return limit
}

// ShouldDelayPartitionMove reports whether to postpone the start or completion of a partition move, because an
// owner is still filling a gap in its archived log. A node can fill a gap only for the partitions that it has owned
// throughout. If they moved now, full base backups might be needed instead.
//
// Only one goroutine may call ShouldDelayPartitionMove.
func (a *Archiver) ShouldDelayPartitionMove(v *cluster.View, next *topology.Epoch) bool {
	if !isNonUrgentPartitionMove(v, next) {
		return false
	}
	if !a.isAnyOwnerFillingLogGap(v) {
		a.moveDelayBegan = time.Time{}
		return false
	}
	// Under a lasting overload, the archived log always has a gap. So delay moves for at most maxMoveDelay, and
	// then let them proceed for an equally long period.
	if a.moveDelayBegan.IsZero() || time.Since(a.moveDelayBegan) > 2*maxMoveDelay {
		a.moveDelayBegan = time.Now()
		a.life.Logger.Info("kvstore: rebalancing is waiting for the archive to catch up", "limit", maxMoveDelay)
	}
	return time.Since(a.moveDelayBegan) < maxMoveDelay
}

func (a *Archiver) isAnyOwnerFillingLogGap(v *cluster.View) bool {
	for i, r := range a.collectReports(a.life.Context(), v, 0) {
		if r.FillsGap && r.Able && v.HoldsData(i) {
			return true
		}
	}
	return false
}

// isNonUrgentPartitionMove reports whether the next epoch may be postponed while the archive catches up. That is
// allowed if the epoch starts or completes a partition move that is not urgent. A move is urgent if it adds
// replicas, if an owner is down or lost, or if a member is shutting down. Cancelling a move is never postponed.
func isNonUrgentPartitionMove(v *cluster.View, next *topology.Epoch) bool {
	starts := v.Move == nil && next.Move != nil
	ends := v.Move != nil && next.Move == nil
	completes := ends && !slices.Equal(next.Ring.Nodes(), v.Ring.Nodes())
	if !starts && !completes {
		return false
	}
	for i := range v.Nodes {
		isMissing := v.Standing(i).Lost || !v.Nodes[i].Up()
		if (isMissing && v.HoldsData(i)) || v.Standing(i).Stop != 0 {
			return false
		}
	}
	return len(next.Target().Owners(0)) <= len(v.Ring.Owners(0))
}
