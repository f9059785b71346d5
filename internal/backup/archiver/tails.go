package archiver

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
)

const (
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 2 * time.Second
	// refusedRetryDelay is the delay after an error that needs an operator, such as a wrong key.
	refusedRetryDelay = time.Minute
	// emptyTailsUntilIdle is the number of empty log segments that are uploaded after the last write, at doubling
	// intervals. The last of them declares the node idle.
	emptyTailsUntilIdle = 3
	// minPinInterval is the minimum time between two updates of the point up to which the store may purge
	// tombstones. Each update writes a file.
	minPinInterval = 10 * time.Second
)

// A flushMode says under which condition flush uploads a log segment.
type flushMode int

const (
	flushIfDue flushMode = iota
	flushAlways
	flushAtClose
)

// A logUploader uploads the collector's batches as log segments, one at a time.
type logUploader struct {
	archiver *Archiver
	wake     run.Signal
	// requestedThrough is the time through which a member has asked this node to upload a log segment.
	requestedThrough atomic.Int64
	// lastScanEnd is the end time of this node's latest base or incremental backup.
	lastScanEnd atomic.Int64
	// bridgedStream is the ID of the latest log stream whose preceding gaps have all been filled by incremental
	// backups.
	bridgedStream atomic.Uint64
	// overflowStream is the ID of the log stream that began after the upload buffer overflowed. It is reset to 0
	// once the dropped records are archived.
	overflowStream atomic.Uint64
	// end records how far the current log stream has been uploaded while an earlier gap remains unfilled.
	end atomic.Pointer[logUploadProgress]
	// connected is set once this node has checked that it may write to the bucket. Clearing it makes the node
	// upload its ownership assignment again.
	connected atomic.Bool

	// busy is held during an upload, and guards the fields below.
	busy run.Semaphore
	// previousRun is where the log segments of the node's previous run ended.
	previousRun store.ArchivedTail
	// stream describes the current gapless sequence of log segments, as far as it is uploaded.
	stream        store.ArchivedTail
	lastPlacement uint64
	sending, free *logBatch
	// emptyTailCount is the number of consecutive log segments without changes.
	emptyTailCount       int
	sentAt, pinSampledAt time.Time
}

func (t *logUploader) loop() {
	ctx := t.archiver.life.Context()
	retry := minRetryDelay
	for !t.archiver.life.Stopped() {
		next := run.Now().Add(t.archiver.Every + t.archiver.store.Self.Jitter())
		var err error
		switch {
		case !t.archiver.collector.hasEverStoredPartitions():
		case t.archiver.cluster.Ready() || t.archiver.lastLogSegment().Through != 0:
			err = t.flush(ctx, flushIfDue)
			t.archiver.recordStageResult(stageSend, err)
		default:
			next = run.Now().Add(minRetryDelay + t.archiver.store.Self.Jitter())
		}
		switch {
		case err == nil:
			retry = minRetryDelay
			_, _ = run.Wait(ctx, next, t.wake)
		case errs.Is(err, errs.Incompatible):
			t.archiver.life.Pause(refusedRetryDelay)
		default:
			t.archiver.maintenance.auditWanted.Store(true)
			t.archiver.life.Pause(retry)
			retry = min(2*retry, maxRetryDelay)
		}
	}
}

// flush uploads everything that the node has logged so far.
func (t *logUploader) flush(ctx context.Context, when flushMode) error {
	if err := t.busy.LockBefore(ctx, run.Forever); err != nil {
		return err
	}
	defer t.busy.Unlock()
	if err := t.connect(ctx); err != nil {
		return err
	}
	if when == flushAtClose {
		t.archiver.LocalState.update(func(r *savedState) { r.Closing = true })
	}
	if t.sending != nil {
		if err := t.send(ctx, false); err != nil {
			return err
		}
	}
	var hold *store.PinPoint
	if when == flushAtClose || run.Since(t.pinSampledAt) >= minPinInterval {
		hold = t.archiver.store.Hold.CapturePoint()
		t.pinSampledAt = run.Now()
	}
	if when == flushIfDue && !t.isUploadDue() {
		t.advanceRetentionPin(hold)
		return nil
	}
	t.sending = t.archiver.collector.swapBatch(t.free)
	if !t.sending.full {
		// Advance the retention pin, which lets the store purge tombstones, only if the buffer did not overflow.
		// After an overflow, an incremental backup must start from the old pin to include the dropped records.
		t.sending.pinPoint = hold
	}
	t.wake.Clear()
	if !t.sending.follows {
		t.beginLogStream(t.sending)
	}
	return t.send(ctx, when == flushAtClose)
}

func (t *logUploader) isUploadDue() bool {
	pause := t.archiver.Every<<t.emptyTailCount - t.archiver.Every/2
	if t.emptyTailCount == emptyTailsUntilIdle {
		pause = archive.Heartbeat
	}
	return t.archiver.collector.hasUnarchivedChanges() || run.Since(t.sentAt) >= pause || t.stream.Through < t.requestedThrough.Load()
}

// connect checks that the bucket belongs to this cluster and matches the data directory.
func (t *logUploader) connect(ctx context.Context) error {
	if t.connected.Load() {
		return nil
	}
	epoch := t.archiver.store.Place().Epoch
	origin, err := archive.ParseOrigin(epoch.Origin)
	if err != nil {
		return err
	}
	listing, err := t.archiver.Remote.List(ctx)
	if err != nil {
		return err
	}
	if err := listing.CheckMayWrite(ctx, archive.ClusterIDOf(epoch), origin); err != nil {
		return err
	}
	// Find this node's newest log segment, to detect a stale data directory or a bucket that has changed since the
	// last run.
	last := listing.NewestUpload(func(n archive.Name) bool { return n.Kind == archive.Tail && n.UID == t.archiver.store.Self.UID })
	t.warnIfArchiveVanished(listing, archive.ClusterIDOf(epoch))
	if err := t.detectStaleDirectory(ctx, last); err != nil {
		return err
	}
	t.previousRun.Closed = t.previousRun.Closed && last.Stream == t.previousRun.Stream && last.Through == t.previousRun.Through
	t.lastPlacement = 0
	t.connected.Store(true)
	return nil
}

// beginLogStream starts a new stream of log segments with b, or resumes the stream that the previous run closed
// cleanly.
func (t *logUploader) beginLogStream(b *logBatch) {
	stream := t.archiver.newRandomID()
	if t.stream.Stream != 0 {
		t.overflowStream.Store(stream)
		t.archiver.life.Logger.Warn("kvstore: the bucket has not kept up with the writes; this node makes up for them from its disk",
			"from", archive.FormatTime(t.stream.Through), "until", archive.FormatTime(b.markers[0].Time))
	}
	t.stream = store.ArchivedTail{Stream: stream, Began: b.markers[0].Time}
	if t.previousRun.Closed {
		t.stream = t.previousRun
		b.markers[0].Time = t.previousRun.Through
	}
	t.previousRun = store.ArchivedTail{}
	t.end.Store(&logUploadProgress{stream: t.stream.Stream})
}

func (t *logUploader) send(ctx context.Context, closed bool) error {
	b := t.sending
	if err := t.uploadNewTopologies(ctx, b); err != nil {
		return err
	}
	empty := min(t.emptyTailCount+1, emptyTailsUntilIdle)
	if b.hasUnarchivedChanges() {
		empty = 0
	}
	w := t.archiver.Remote.NewWriter(ctx, t.archiver.newUploadName(archive.Tail, t.stream.Stream, b.markers[0].Time))
	defer w.Abandon()
	w.Through = b.through
	w.Header = archive.Header{Began: t.stream.Began, Marks: b.markers, Idle: empty == emptyTailsUntilIdle && !closed, Closed: closed,
		Every: t.archiver.Every.Milliseconds(), Keep: t.archiver.Keep.Milliseconds(), Scanned: t.lastScanEnd.Load(),
		Clock: t.archiver.store.Clock.Last(),
		Start: t.archiver.store.Self.Actor, Reached: t.archiver.store.Clock.DurableStamp()}
	pause := t.archiver.newPacer(ctx)
	w.Pause = func() error {
		if t.archiver.collector.isNearUploadSize() {
			// Skip the pause, because a buffer overflow would slow writers down more than this upload does.
			return nil
		}
		return pause(pace.Archive)
	}
	if err := w.AddBuffer(&b.Buffer); err != nil {
		return err
	}
	u, err := w.Finish()
	if err != nil {
		return err
	}
	t.stream.Through = b.through
	t.stream.Closed = closed
	t.sending = nil
	t.free = b
	t.emptyTailCount = empty
	t.sentAt = run.Now()
	if u.Idle {
		t.free = new(logBatch)
	}
	t.archiver.mu.Lock()
	t.archiver.mu.last = u
	t.archiver.mu.newTails = append(t.archiver.mu.newTails, u)
	t.archiver.mu.Unlock()
	t.archiver.collector.markBatchSent(u.Idle)
	t.archiver.maintenance.wake.Set()
	t.advanceRetentionPin(b.pinPoint)
	t.archiver.LocalState.update(func(r *savedState) {
		r.Stored = true
		r.Missed = false
		r.Directory = t.archiver.Remote.Directory()
	})
	return nil
}

// uploadNewTopologies uploads the new ownership assignments that the batch refers to. Reading them back verifies,
// at each startup, that the bucket stores data correctly.
func (t *logUploader) uploadNewTopologies(ctx context.Context, b *logBatch) error {
	for i, m := range b.markers {
		if m.Placement <= t.lastPlacement {
			continue
		}
		w := t.archiver.Remote.NewWriter(ctx, t.archiver.newUploadName(archive.Placement, m.Placement, b.through))
		w.ReadBack = true
		w.Topology, _ = b.epochs[i].AppendBinary(nil) // Encoding an epoch cannot fail.
		if _, err := w.Finish(); err != nil {
			return err
		}
		t.lastPlacement = m.Placement
	}
	return nil
}

// advanceRetentionPin lets compactions purge tombstones up to a point before which all writes are archived. It
// keeps the old point while a gap in the archived log still awaits an incremental backup.
func (t *logUploader) advanceRetentionPin(to *store.PinPoint) {
	old := t.archiver.store.Hold.PinnedPoint()
	switch {
	case to == nil:
		return
	case old == nil:
	case old.Stream != t.stream.Stream && t.bridgedStream.Load() != t.stream.Stream:
		to.Stream = t.stream.Stream
		to.Began = t.stream.Began
		to.Through = t.stream.Through
		t.end.Load().point.Store(to)
		return
	case old.Stream == t.stream.Stream && old.Epoch == to.Epoch && slices.Equal(old.Horizons, to.Horizons) && !t.stream.Closed:
		return
	}
	t.stream.Epoch = to.Epoch
	to.ArchivedTail = t.stream
	t.archiver.store.Hold.AdvanceTo(to)
}
