package archiver

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/vclock"
)

// A crash or an overflow of the upload buffer leaves a gap in the node's archived log. An incremental backup fills
// the gap from the node's disk. Meanwhile the store retains all tombstones from a position called the pin, so that
// the backup includes deletes (rule: archive-hold).
//
// The archive itself shows which gaps are still open (archive.LogGap). This file keeps the backups small, by
// bounding the timestamps of the records in each gap (rule: archive-gap).

const (
	// floorInterval is the time between two saved log floors. floorLag is how far a floor stays behind the clock, so
	// that ordinary writes are above it.
	floorInterval = 5 * time.Second
	floorLag      = 2 * time.Second
	// maxGapBounds limits the remembered gaps. The oldest and the newest ones are kept.
	maxGapBounds = 64

	// After a change of owners, a node waits for the other members' logs before it resorts to base backups. It waits
	// longer for a member that is uploading than for one that has failed or has not answered.
	maxWaitForUploadingMember = 10 * time.Minute
	maxWaitForFailingMember   = 30 * time.Second
	// maxMoveDelay limits how long a growing cluster waits for gaps to be filled.
	maxMoveDelay = 2 * time.Minute
)

// A gapTimestampRange bounds the timestamps of the records that the node logged between a point of an ended stream and the
// beginning of its current stream. They are above Stamp, and at most ceiling.
type gapTimestampRange struct {
	store.LogFloor
	ceiling uint64
	// generation invalidates the bound after a data loss, because recovery stores records without logging them.
	generation store.Generation
}

// A gapBackupPlan describes an incremental backup that fills a gap.
type gapBackupPlan struct {
	gapTimestampRange
	pin   *store.ArchivePosition
	epoch uint64
	// needsLogFrom is the beginning of the current stream if the backup omits that stream's records, or else 0. It
	// becomes the backup's start time, so that readers count the backup only if they have the log from then on.
	needsLogFrom int64
}

// loadGapTimestampRanges loads the bounds of the gaps that earlier runs have left. Their highest timestamps are unknown.
func (a *Archiver) loadGapTimestampRanges() {
	for _, floor := range a.store.Floors.Resume() {
		a.mu.gapBounds = append(a.mu.gapBounds, gapTimestampRange{floor, math.MaxUint64, a.store.Generation(0)})
	}
}

// recordBufferOverflow records the bounds of the gap after a stream, and extends the earlier gaps over that stream. next is
// the first batch after the gap.
func (a *Archiver) recordBufferOverflow(ended store.ArchivedSegment, next *logBatch) {
	bound := gapTimestampRange{
		LogFloor:   store.LogFloor{Stream: ended.Stream, Through: ended.Through, Stamp: next.gap.floorOfDropped},
		ceiling:    next.gap.ceiling,
		generation: a.store.Generation(0),
	}
	pin := a.store.Hold.PinnedPosition()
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

// newLogGapFinder returns a function that finds the gap that this node should fill next for a partition.
func (s *auditSnapshot) newLogGapFinder() func(p int, ownersSince uint64) archive.LogGap {
	if s.pin == nil || s.pin.Stream == s.last.Stream {
		return func(int, uint64) archive.LogGap { return archive.LogGap{} }
	}
	return s.history.LogGapFunc(archive.LogPosition{Stream: s.pin.Stream, Through: s.pin.Through, Epoch: s.pin.Epoch}, s.last)
}

// taskForOldestGap returns the backup for the partitions that are furthest behind. They go first, so that all
// partitions make progress even if the buffer keeps overflowing.
func (m *maintenanceWorker) taskForOldestGap(s *auditSnapshot, gaps map[int]archive.LogGap) uploadTask {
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

// planBackupForGap returns the smallest backup that fills the gap. Without a known bound, that backup has all records
// above the pinned horizons.
func (a *Archiver) planBackupForGap(s *auditSnapshot, gap archive.LogGap) *gapBackupPlan {
	fill := &gapBackupPlan{pin: s.pin, epoch: gap.Epoch}
	fill.ceiling = math.MaxUint64
	fill.generation = a.store.Generation(0)
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, bound := range a.mu.gapBounds {
		// The bound of an earlier stream holds too, but the last one that applies is the tightest.
		applies := bound.Through < gap.Archived.From || (bound.Stream == gap.Stream && bound.Through <= gap.Archived.Through)
		if applies && bound.generation == fill.generation && s.history.HasWholeStream(s.last) {
			fill.gapTimestampRange = bound
			fill.needsLogFrom = s.last.StreamBegan
		}
	}
	fill.Stream = gap.Stream
	// A bound may be older than the pin. The backup lacks the records below the pinned horizons, so it must not claim
	// to replace any log segment before the pin.
	fill.Through = max(fill.Through, gap.Archived.From, min(s.pin.Through, gap.Archived.Through))
	// If a base backup's horizon falls into the gap, pruning deletes the log before the gap. The incremental backup
	// then counts only if its floor is not above that horizon.
	fill.Stamp = min(fill.Stamp, vclock.NewStamp(archive.TimeFromMillis(fill.Through)))
	return fill
}

// saveLogFloors keeps a recent log floor on disk, which bounds the gap that a crash would leave.
func (a *Archiver) saveLogFloors() {
	var saved uint64
	for a.life.Pause(floorInterval + a.store.Self.Jitter()) {
		stamp := min(a.collector.highestStamp(), a.store.Clock.StampFromNow(-floorLag))
		began := a.store.Generation(0)
		if stamp <= saved || a.store.Damage.NeedsRecovery() {
			continue
		}
		if err := a.store.Floors.Raise(stamp); err != nil {
			continue
		}
		last := a.awaitNextLogSegment()
		if last == nil {
			return
		}
		// If saving fails, the previous floor stays valid.
		err := a.store.Floors.Save(store.LogFloor{Stream: last.Stream, Through: last.Through, Stamp: stamp}, began)
		if err == nil {
			saved = stamp
		}
	}
}

// awaitNextLogSegment returns an uploaded log segment that ends after all records logged so far, or nil if the node
// stops first.
func (a *Archiver) awaitNextLogSegment() *archive.Upload {
	lastLogged := a.collector.lastClockReading()
	for a.life.Pause(time.Second + a.store.Self.Jitter()) {
		isCurrent := !a.collector.hasUnarchivedChanges()
		if last := a.lastLogSegment(); isCurrent || last.Through > lastLogged {
			return last
		}
	}
	return nil
}

// hasGapToFill reports whether the node's log has a gap for which incremental backups are still to come.
func (a *Archiver) hasGapToFill() bool {
	last := a.lastLogSegment()
	pin := a.store.Hold.PinnedPosition()
	if pin == nil {
		return false
	}
	hasEarlierGap := pin.Stream != last.Stream && a.logUploader.gapsFilledBeforeStream.Load() != last.Stream
	return hasEarlierGap || a.collector.hasOverflowedSince(last.Through)
}

// maxWaitForOtherLogs returns how long it is worth waiting for the other members to archive what they logged before
// the last change of owners. It returns 0 if they all have.
func (s *auditSnapshot) maxWaitForOtherLogs(reports []memberReport) (limit time.Duration) {
	placement := archive.LastOwnershipChangeEpoch(s.Epoch)
	for i, r := range reports {
		// A member audits the bucket only after it has uploaded its log.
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

// DelaysMove reports whether this node should wait before it streams its new partitions. Only an owner can fill a gap
// in its log, so joins that replace most owners of a partition would turn their small backups into base backups.
// Only one goroutine may call it.
func (a *Archiver) DelaysMove(v *cluster.View) bool {
	if a.delayedMove != v.MoveID() {
		a.delayedMove = v.MoveID()
		a.delayMoveUntil = run.Now().Add(maxMoveDelay)
	}
	if run.Now().After(a.delayMoveUntil) || isUrgentMove(v) {
		return false
	}
	fillsGap := func(r memberReport) bool { return r.FillsGap && r.Able }
	if slices.ContainsFunc(a.collectReports(a.life.Context(), v, 0), fillsGap) {
		return true
	}
	a.delayMoveUntil = time.Time{}
	return false
}

// isUrgentMove reports whether the current move adds replicas, or an owner is down or leaving.
func isUrgentMove(v *cluster.View) bool {
	keepsData := make([]bool, len(v.Nodes))
	for p := range v.Ring.Partitions() {
		for _, i := range v.Target().Owners(p) {
			keepsData[i] = true
		}
	}
	isLost := func(i int32) bool { return !keepsData[i] || !v.Nodes[i].Up() }
	for p := range v.Ring.Partitions() {
		owners := v.Ring.Owners(p)
		if len(v.Target().Owners(p)) > len(owners) || slices.ContainsFunc(owners, isLost) {
			return true
		}
	}
	return false
}
