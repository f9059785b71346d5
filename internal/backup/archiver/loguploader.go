package archiver

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/store"
)

const (
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 2 * time.Second
	// refusedRetryDelay is the delay after an error that needs an operator, such as a wrong key.
	refusedRetryDelay = time.Minute
	// A node without writes uploads empty log segments, at doubling intervals, to show that the archive is still
	// current. After emptySegmentsUntilIdle of them it declares itself idle, and uploads only heartbeats.
	emptySegmentsUntilIdle = 3
	// pinInterval is how often the archiver normally tells the store which tombstones are archived and may be
	// purged. Each update costs a file write.
	pinInterval = 10 * time.Second
)

// A flushMode says under which condition flush uploads a log segment.
type flushMode int

const (
	flushIfDue flushMode = iota
	flushAlways
	flushAtClose
)

// A logUploader uploads batches of this node's recent writes as log segments, one at a time.
type logUploader struct {
	archiver *Archiver
	wake     run.Signal
	// requestedThrough is the time, in Unix milliseconds, up to which a member has asked this node to upload its
	// log.
	requestedThrough atomic.Int64
	// lastBackupEnd is the end time of this node's latest base or incremental backup, in Unix milliseconds.
	lastBackupEnd atomic.Int64
	// gapsFilledBeforeStream is the ID of the log stream that was current when an audit last found no gap to fill.
	// Any gaps before that stream have been filled by incremental backups.
	gapsFilledBeforeStream atomic.Uint64
	// If the upload buffer overflows, records are dropped and a new sequence of log segments begins. overflowStream
	// is the ID of that sequence. It is reset to 0 once a backup has archived the dropped records.
	overflowStream atomic.Uint64
	// connected is set once this node has checked that it may write to the bucket. Clearing it makes the node
	// repeat the check and upload the cluster's topology again.
	connected atomic.Bool

	// busy is held during an upload, and guards the fields below.
	busy run.Semaphore
	// previousRun is where the log segments of the node's previous run ended.
	previousRun store.ArchivedSegment
	// stream describes the current gapless sequence of log segments, as far as it is uploaded.
	stream        store.ArchivedSegment
	lastPlacement uint64
	sending, free *logBatch
	// emptySegmentCount is the number of consecutive log segments without changes.
	emptySegmentCount    int
	sentAt, pinSampledAt time.Time
}

func (up *logUploader) loop() {
	ctx := up.archiver.life.Context()
	retry := minRetryDelay
	for !up.archiver.life.Stopped() {
		next := time.Now().Add(up.archiver.Every + up.archiver.store.Self.TimerJitter())
		var err error
		switch {
		case !up.archiver.collector.hasEverStoredPartitions():
		case up.archiver.cluster.Ready() || up.archiver.lastLogSegment().Through != 0:
			err = up.flush(ctx, flushIfDue)
			up.archiver.recordStageResult(stageSend, err)
		default:
			next = time.Now().Add(minRetryDelay + up.archiver.store.Self.TimerJitter())
		}
		switch {
		case err == nil:
			retry = minRetryDelay
			_, _ = run.Wait(ctx, next, up.wake)
		case errs.IsAny(err, errs.Incompatible):
			up.archiver.life.SleepUnlessStopped(refusedRetryDelay)
		default:
			up.archiver.maintenance.auditWanted.Store(true)
			up.archiver.life.SleepUnlessStopped(retry)
			retry = min(2*retry, maxRetryDelay)
		}
	}
}

// flush uploads everything that the node has logged so far.
func (up *logUploader) flush(ctx context.Context, when flushMode) error {
	if err := up.busy.LockWithDeadline(ctx, run.Forever); err != nil {
		return err
	}
	defer up.busy.Unlock()
	if err := up.verifyBucketBeforeUploading(ctx); err != nil {
		return err
	}
	if when == flushAtClose {
		up.archiver.LocalState.update(func(r *savedState) { r.Closing = true })
	}
	if up.sending != nil {
		if err := up.uploadBatch(ctx, false); err != nil {
			return err
		}
	}
	var pinPoint *store.ArchivePosition
	if when == flushAtClose || up.shouldAdvanceRetentionPin() {
		pinPoint = up.archiver.store.Pin.CaptureArchivePosition()
		up.pinSampledAt = time.Now()
	}
	if when == flushIfDue && !up.isUploadDue() {
		up.releaseArchivedTombstones(pinPoint)
		return nil
	}
	up.sending = up.archiver.collector.swapBatch(up.free)
	if !up.sending.full {
		// The batch has not overflowed, so no delete is missing from it. Once it is uploaded, the store may purge
		// the tombstones written before pinPoint. After an overflow, tombstones must instead stay until a backup
		// has copied them.
		up.sending.pinPoint = pinPoint
	}
	up.wake.Clear()
	if !up.sending.follows {
		up.beginLogStream(up.sending)
	}
	return up.uploadBatch(ctx, when == flushAtClose)
}

// shouldAdvanceRetentionPin reports whether it is time to advance the retention pin, the log position after which the
// store keeps all tombstones. That is the case every pinInterval, and if there is no pin yet.
//
// It is also the case as soon as partitions change owners. Until the pin has passed that change, the node could not
// fill a gap in the archived log for the partitions that it has gained.
func (up *logUploader) shouldAdvanceRetentionPin() bool {
	pin := up.archiver.store.Pin.PinnedPosition()
	isOutdated := pin == nil || pin.Epoch < up.archiver.collector.lastOwnershipChangeEpoch()
	return isOutdated || time.Since(up.pinSampledAt) >= pinInterval
}

func (up *logUploader) isUploadDue() bool {
	pause := up.archiver.Every<<up.emptySegmentCount - up.archiver.Every/2
	if up.emptySegmentCount == emptySegmentsUntilIdle {
		pause = archive.Heartbeat
	}
	return up.archiver.collector.hasUnarchivedChanges() || time.Since(up.sentAt) >= pause || up.stream.Through < up.requestedThrough.Load()
}

// verifyBucketBeforeUploading checks that the bucket belongs to this cluster and matches the data directory.
func (up *logUploader) verifyBucketBeforeUploading(ctx context.Context) error {
	if up.connected.Load() {
		return nil
	}
	epoch := up.archiver.store.Place().Epoch
	origin, err := archive.ParseRestorePoint(epoch.Origin)
	if err != nil {
		return err
	}
	listing, err := up.archiver.Remote.ListObjectNames(ctx)
	if err != nil {
		return err
	}
	if err := listing.CheckMayWrite(ctx, archive.ClusterIDOf(epoch), origin); err != nil {
		return err
	}
	// Find this node's newest log segment, to detect a stale data directory or a bucket that has changed since the
	// last run.
	last := listing.NewestUpload(func(n archive.Name) bool { return n.Kind == archive.LogSegment && n.UID == up.archiver.store.Self.UID })
	up.warnIfArchiveVanished(listing, archive.ClusterIDOf(epoch))
	if err := up.detectStaleDirectory(ctx, last); err != nil {
		return err
	}
	up.previousRun.Closed = up.previousRun.Closed && last.Stream == up.previousRun.Stream && last.Through == up.previousRun.Through
	up.lastPlacement = 0
	up.connected.Store(true)
	return nil
}

// beginLogStream starts a new stream of log segments with b, or resumes the stream that the previous run closed
// cleanly.
func (up *logUploader) beginLogStream(b *logBatch) {
	stream := up.archiver.newRandomID()
	if up.stream.Stream != 0 {
		up.overflowStream.Store(stream)
		up.archiver.recordBufferOverflow(up.stream, b)
		up.archiver.life.Logger.Warn("kvstore: the bucket has not kept up with the writes; this node is uploading the missing ones from its disk",
			"from", archive.FormatTime(up.stream.Through), "until", archive.FormatTime(b.markers[0].Time))
	}
	up.stream = store.ArchivedSegment{Stream: stream, Began: b.markers[0].Time}
	if up.previousRun.Closed {
		up.stream = up.previousRun
		b.markers[0].Time = up.previousRun.Through
	}
	up.previousRun = store.ArchivedSegment{}
}

func (up *logUploader) uploadBatch(ctx context.Context, nodeIsClosing bool) error {
	b := up.sending
	if err := up.uploadTopologyChanges(ctx, b); err != nil {
		return err
	}
	empty := min(up.emptySegmentCount+1, emptySegmentsUntilIdle)
	if b.hasUnarchivedChanges() {
		empty = 0
	}
	w := up.archiver.Remote.NewWriter(ctx, up.archiver.newUploadName(archive.LogSegment, up.stream.Stream, b.markers[0].Time))
	defer w.Abandon()
	w.Through = b.through
	w.Header = archive.Header{StreamBegan: up.stream.Began, EpochMarkers: b.markers, Idle: empty == emptySegmentsUntilIdle && !nodeIsClosing, Closed: nodeIsClosing,
		Every: up.archiver.Every.Milliseconds(), Keep: up.archiver.Keep.Milliseconds(), LastBackupEnd: up.lastBackupEnd.Load(),
		Clock: up.archiver.store.Clock.Last(),
		RunID: up.archiver.store.Self.Actor, DurableStamp: up.archiver.store.Clock.MinStampAfterRestart()}
	pause := up.archiver.newPacer(ctx)
	w.Pause = func() error {
		if up.archiver.collector.isBatchNearUploadSize() {
			// Stop throttling this upload, because new writes are piling up in memory behind it. If their buffer
			// overflowed, that would slow writers down more than an upload at full speed does.
			return nil
		}
		return pause(pace.Archive)
	}
	if err := w.AddBuffer(&b.RecordBuffer); err != nil {
		return err
	}
	u, err := w.Finish()
	if err != nil {
		return err
	}
	up.stream.Through = b.through
	up.stream.Closed = nodeIsClosing
	up.sending = nil
	up.free = b
	up.emptySegmentCount = empty
	up.sentAt = time.Now()
	if u.Idle {
		up.free = new(logBatch)
	}
	up.archiver.mu.Lock()
	up.archiver.mu.last = u
	up.archiver.mu.logRate.add(time.Now(), u.Bytes)
	up.archiver.mu.newSegments = append(up.archiver.mu.newSegments, u)
	up.archiver.mu.Unlock()
	up.archiver.collector.markBatchSent(u.Idle)
	up.archiver.maintenance.wake.Set()
	up.releaseArchivedTombstones(b.pinPoint)
	up.archiver.LocalState.update(func(r *savedState) {
		r.Stored = true
		r.Missed = false
		r.Directory = up.archiver.Remote.Directory()
	})
	return nil
}

// uploadTopologyChanges uploads the cluster's topology at startup, and whenever partition owners have changed. It
// reads each upload back, as a test that the bucket stores data correctly.
func (up *logUploader) uploadTopologyChanges(ctx context.Context, b *logBatch) error {
	for i, m := range b.markers {
		if m.Placement <= up.lastPlacement {
			continue
		}
		w := up.archiver.Remote.NewWriter(ctx, up.archiver.newUploadName(archive.Placement, m.Placement, b.through))
		w.ReadBack = true
		w.Topology, _ = b.epochs[i].AppendBinary(nil) // Encoding an epoch cannot fail.
		if _, err := w.Finish(); err != nil {
			return err
		}
		up.lastPlacement = m.Placement
	}
	return nil
}

// releaseArchivedTombstones tells the store that all writes before the given position are archived, so that compactions
// may purge their tombstones. While the archived log has an unfilled gap, it does nothing, because the
// backup that fills the gap needs the tombstones.
func (up *logUploader) releaseArchivedTombstones(to *store.ArchivePosition) {
	old := up.archiver.store.Pin.PinnedPosition()
	switch {
	case to == nil:
		return
	case old == nil:
	case old.Stream != up.stream.Stream && up.gapsFilledBeforeStream.Load() != up.stream.Stream:
		return
	case old.Stream == up.stream.Stream && old.Epoch == to.Epoch && slices.Equal(old.Horizons, to.Horizons) && !up.stream.Closed:
		return
	}
	up.stream.Epoch = to.Epoch
	to.ArchivedSegment = up.stream
	up.archiver.store.Pin.AdvanceTo(to)
}
