package archiver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/ring"
)

const (
	// busyAuditInterval, multiplied by the number of voters, is how often a node with recent writes checks that its
	// data is in the bucket. Larger clusters check less often because each check reads the headers of every owner's
	// new uploads.
	busyAuditInterval = 15 * time.Second
	// idleAuditInterval, multiplied by the number of voters, is how often a node without recent writes checks that
	// its data is in the bucket.
	idleAuditInterval = 8 * time.Hour
	// While the archive lacks data from any member, this node keeps checking whether the data has arrived. The
	// delay between checks grows from minRecheckDelay to maxRecheckDelay.
	minRecheckDelay = 250 * time.Millisecond
	maxRecheckDelay = time.Minute
	// busyFor is how long after a write a node keeps auditing the bucket frequently. A write can make a new base
	// backup due, but an audit notices that only once the tombstone GC horizon has passed the write. That normally
	// happens within busyFor.
	busyFor = 2 * time.Minute
	// maxPruningDelay is how long pruning may wait for the renewal of base backups. Without a limit, pruning would
	// never run under heavy writes, when some base backup is always due.
	maxPruningDelay = 30 * time.Minute
)

// errInterrupted aborts a backup, compaction or pruning whose plan is out of date, for example after a change of
// owners. The node then reads the bucket and plans again.
var errInterrupted = errors.New("kvstore: interrupted")

// A logStreamAndEpoch identifies this node's current gapless sequence of log segments, and the current assignment
// of partitions to owners. When either changes, the node must check again what the archive lacks.
type logStreamAndEpoch struct{ stream, ownershipEpoch uint64 }

// maintenanceWorker audits the bucket, uploads base and incremental backups, compacts log segments and prunes. Its fields
// are owned by loop, and by Close after loop has returned.
type maintenanceWorker struct {
	archiver *Archiver
	wake     run.Signal
	// auditWanted asks the worker to check the bucket for missing data. It is set when a log upload fails, or when
	// another member reports that the archive lacks data from this node. Any goroutine may set it.
	auditWanted atomic.Bool

	catalog *archive.Catalog
	pruner  archive.Pruner

	audited   logStreamAndEpoch
	auditedAt time.Time
	// behindSince is the time since which some of this node's partitions are not fully archived, or zero.
	behindSince time.Time
	wroteAt     time.Time
	// unfinished is set if more backups may have to be uploaded, so that the bucket is checked again immediately.
	unfinished bool
	// withIncremental holds the partitions for which this node has uploaded an incremental backup. It is reset
	// after a gap in the node's archived log or a change of owners.
	withIncremental ring.Set
	// ownSegments lists this node's uploaded log segments since the last gap in its log. They are the candidates
	// for compaction.
	ownSegments []*archive.Upload

	budget bandwidthLimiter
	// nextRenewal is the next partition in the round-robin replacement of old base backups.
	nextRenewal int
	// auditFailed is set if the last check of the bucket's contents ended in an error.
	auditFailed bool
	// uploadSizeLimit makes backup uploads smaller after uploads have failed.
	uploadSizeLimit pace.SlowLinkBackoff

	// madeBase is set when this node tries to upload a base backup. It reminds the node to fill in toNotify once it
	// has nothing left to upload.
	madeBase bool
	// toNotify lists the members that have yet to be told to check the bucket and upload their missing data. The
	// archive needs each owner's writes since the newest base backup, so this node looks for such members after it
	// uploads one.
	toNotify []uint64
	// remindAt is when to ask lagging members again to upload their logs, or zero if none is lagging.
	remindAt time.Time

	prunedAt         time.Time
	polledAt         time.Time
	sourceCompared   bool
	lastLoggedDefect string
}

func (a *Archiver) currentLogStreamAndEpoch() logStreamAndEpoch {
	return logStreamAndEpoch{a.lastLogSegment().Stream, a.collector.lastOwnershipChangeEpoch()}
}

func (m *maintenanceWorker) loop() {
	ctx := m.archiver.life.Context()
	for next := run.Forever; ; next = m.nextAuditTime() {
		wakeAt := next
		if !m.remindAt.IsZero() && m.remindAt.Before(next) {
			wakeAt = m.remindAt
		}
		_, _ = run.Wait(ctx, wakeAt, m.wake)
		if m.archiver.life.Stopped() {
			return
		}
		wanted := m.auditWanted.Swap(false)
		isDue := wanted || m.archiver.currentLogStreamAndEpoch() != m.audited || !time.Now().Before(next)
		if isDue || m.pollForBucketChanges(ctx) {
			m.auditAndBackfill(ctx)
		} else if !m.remindAt.IsZero() && !time.Now().Before(m.remindAt) {
			m.requestUploadsFromMembers(ctx, m.archiver.cluster.View(), time.Since(m.auditedAt))
		}
		m.addNewCompactionCandidates()
		m.compactOwnLog(ctx)
	}
}

// pollForBucketChanges is a cheap check of the bucket for an idle node, whose full audits are hours apart. It
// reports whether another cluster has written to the bucket, or an upload has disappeared. Other nodes' log
// segments are ignored, because they disappear whenever they are compacted.
func (m *maintenanceWorker) pollForBucketChanges(ctx context.Context) (changed bool) {
	last := m.archiver.lastLogSegment()
	if !last.Idle || min(time.Since(m.auditedAt), time.Since(m.polledAt)) < archive.Heartbeat/2 {
		return false
	}
	m.polledAt = time.Now()
	listing, err := m.archiver.Remote.ListObjectNamesUpTo(ctx, last.Name)
	if err != nil {
		// Ignore the error. If the bucket keeps failing, the next heartbeat upload reports that.
		return false
	}
	foreign := listing.NewestUpload(func(n archive.Name) bool { return n.Cluster != last.Cluster && !m.catalog.HasObject(n) })
	gone := m.catalog.NewestUpload(func(n archive.Name) bool {
		return n.Cluster == last.Cluster && n.Kind != archive.LogSegment && !listing.HasObject(n)
	})
	isUnlisted := func(t *archive.Upload) bool { return !listing.HasObject(t.Name) }
	return foreign.Cluster != "" || gone.Cluster != "" || slices.ContainsFunc(m.ownSegments, isUnlisted)
}

func (m *maintenanceWorker) nextAuditTime() time.Time {
	owners := time.Duration(m.archiver.store.Place().Voters())
	pause := idleAuditInterval * owners
	switch {
	case m.unfinished:
		pause = 0
	case !m.behindSince.IsZero():
		pause = archiveRecheckDelay(m.auditedAt.Sub(m.behindSince))
	case m.auditedAt.Sub(m.wroteAt) < busyFor:
		pause = busyAuditInterval * owners
	}
	return m.auditedAt.Add(min(pause, max(archive.RetentionGracePeriod(m.archiver.Keep), time.Second)) +
		m.archiver.store.Self.TimerJitter())
}

// archiveRecheckDelay returns the delay before rechecking a problem that has lasted for the given duration.
func archiveRecheckDelay(problemAge time.Duration) time.Duration {
	return min(max(problemAge/4, minRecheckDelay), maxRecheckDelay)
}

// auditAndBackfill checks which of this node's data the archive lacks, and uploads at most one backup to supply it.
// If nothing is missing, one node of the cluster also prunes the archive.
func (m *maintenanceWorker) auditAndBackfill(ctx context.Context) {
	defer func() { m.auditedAt = time.Now() }()
	v := m.archiver.cluster.View()
	reports := m.archiver.collectReports(ctx, v, m.archiver.collector.now())
	s, err := m.auditBucket(ctx, v, reports)
	if err == nil && m.auditFailed {
		// The bucket is reachable again. Clear the old errors from the archiver's status right away, because the
		// upload that follows may take a long time.
		m.archiver.recordStageResult(stageBackfill, nil)
		m.archiver.recordStageResult(stageCleanup, nil)
	}
	m.auditFailed = err != nil
	if err == nil {
		err = m.uploadNextBackup(ctx, s)
	}
	m.archiver.recordStageResult(stageBackfill, err)
	if err != nil {
		m.behindSince = cmp.Or(m.behindSince, time.Now())
		return
	}
	isPruningOverdue := time.Since(cmp.Or(m.prunedAt, m.archiver.opened)) > maxPruningDelay
	if !m.behindSince.IsZero() || (m.unfinished && !isPruningOverdue) {
		return
	}
	if m.madeBase && !m.unfinished {
		_, m.toNotify = s.fullyArchivedLogStreams()
		m.madeBase = false
	}
	m.requestUploadsFromMembers(ctx, v, 0)
	if s.shouldThisNodePrune() {
		m.recordPruneOrCompactResult(ctx, m.pruneAndCompact(ctx, v, s.history))
	}
	m.prunedAt = time.Now()
}

// requestUploadsFromMembers asks all members to upload their logs now, because idle members upload rarely. A
// restore needs those logs to reach any time after the latest backup or epoch change. The members in m.toNotify are
// also asked to check the bucket for missing data.
//
// If a member still lags, the request is repeated later. The delay grows with waited, the time since the first
// request.
func (m *maintenanceWorker) requestUploadsFromMembers(ctx context.Context, v *cluster.View, waited time.Duration) {
	since := m.archiver.lastAuditResult().since
	isOwed := false
	var unheard []uint64
	for i, r := range m.archiver.collectReports(ctx, v, since, m.toNotify...) {
		isOwed = isOwed || (v.HoldsData(i) && r.Through < since)
		if uid := v.Nodes[i].UID; r.Through == 0 && slices.Contains(m.toNotify, uid) {
			unheard = append(unheard, uid)
		}
	}
	m.toNotify = unheard
	m.remindAt = time.Time{}
	if isOwed {
		m.remindAt = time.Now().Add(archiveRecheckDelay(waited) + m.archiver.store.Self.TimerJitter())
	}
}

// recordPruneOrCompactResult records the result of compaction or pruning. If they found a defective object, it schedules a
// bucket audit to replace the data.
func (m *maintenanceWorker) recordPruneOrCompactResult(ctx context.Context, err error) {
	if defect, ok := errors.AsType[*archive.BadObjectError](err); ok {
		var without *archive.Catalog
		without, err = m.catalog.RefreshExcludingDefect(ctx, defect)
		m.catalog = cmp.Or(without, m.catalog)
		m.ownSegments = nil
		m.unfinished = err == nil
	}
	m.archiver.recordStageResult(stageCleanup, err)
}

// pruneAndCompact prunes the archive, and compacts the segments of logs that are no longer written to, including
// those of earlier clusters.
func (m *maintenanceWorker) pruneAndCompact(ctx context.Context, v *cluster.View, h *archive.History) error {
	m.pruner.Pause = m.newHousekeepingPacer(ctx)
	if err := m.pruner.Prune(ctx, m.catalog, h.Cluster, m.archiver.lastAuditResult().at); err != nil {
		return err
	}
	ended := map[uint64][]*archive.Upload{}
	for _, t := range h.LogSegments {
		if v.Node(t.UID) == nil || h.LastLogSegment(t.UID).Stream != t.Stream {
			ended[t.Stream] = append(ended[t.Stream], t)
		}
	}
	if all := m.catalog.Histories; all[len(all)-1] == h && m.catalog.CheckNotForked() == nil {
		for _, earlier := range all[:len(all)-1] {
			for _, t := range earlier.LogSegments {
				ended[t.Stream] = append(ended[t.Stream], t)
			}
		}
	}
	began := time.Now()
	for _, stream := range slices.Sorted(maps.Keys(ended)) {
		left := slices.DeleteFunc(ended[stream], func(t *archive.Upload) bool { return m.pruner.WasDeleted(t.Name) })
		for {
			inputs := archive.NextSegmentsToCompact(left, true, m.archiver.Keep)
			if inputs == nil {
				break
			}
			if time.Since(began) > busyAuditInterval {
				// Stop for now and resume on the next pass, so that this node also gets to compact its own log.
				m.unfinished = true
				return nil
			}
			var err error
			left, err = m.compactLogSegments(ctx, left, inputs)
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// addNewCompactionCandidates adds the log segments that this node has uploaded since the last call to its
// candidates for compaction.
func (m *maintenanceWorker) addNewCompactionCandidates() {
	m.archiver.mu.Lock()
	defer m.archiver.mu.Unlock()
	for _, t := range m.archiver.mu.newSegments {
		if t.Stream == m.audited.stream && (len(m.ownSegments) == 0 || t.From >= m.ownSegments[len(m.ownSegments)-1].Through) {
			m.ownSegments = append(m.ownSegments, t)
		}
		if t.Bytes > 0 {
			m.wroteAt = time.Now()
		}
	}
	m.archiver.mu.newSegments = nil
}

// compactLogSegments merges consecutive log segments (inputs) into one, and deletes them from the bucket. It
// returns the full list (segments), with the inputs replaced by the merged segment.
func (m *maintenanceWorker) compactLogSegments(ctx context.Context, segments, inputs []*archive.Upload) ([]*archive.Upload, error) {
	compacted, err := m.archiver.Remote.CompactLogSegments(ctx, inputs, m.archiver.newRandomID(), m.newHousekeepingPacer(ctx))
	if err != nil {
		return segments, err
	}
	for i := 0; i < len(inputs) && err == nil; i++ {
		err = m.archiver.Remote.Delete(ctx, inputs[i])
	}
	first := slices.Index(segments, inputs[0])
	return slices.Replace(segments, first, first+len(inputs), compacted), err
}
