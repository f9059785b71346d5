package archiver

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/store"
)

// A Config holds the settings of an Archiver. See kvstore.Archive.
type Config struct {
	Remote      *archive.BucketClient
	Keep, Every time.Duration
	// BufferBytes limits the buffer that collects the next log segment. A second buffer may be uploading at the
	// same time.
	BufferBytes int
	// DiskIsShort reports whether the node is low on disk space. The archiver normally keeps tombstones from being
	// purged until they are archived. It gives that up if archiving is stuck and space is low.
	DiskIsShort func() bool
	LocalState  *LocalState
	// AutoRestoreSource is the archive that the cluster restores automatically after all nodes have stopped, or
	// nil.
	AutoRestoreSource *archive.BucketClient
}

// An Archiver uploads one node's data to an archive.
type Archiver struct {
	Config
	life    *run.Lifecycle
	store   *store.Store
	cluster *cluster.Cluster

	collector   recordCollector
	logUploader logUploader
	maintenance maintenanceWorker
	idCounter   atomic.Uint64
	opened      time.Time
	noRetries   atomic.Bool // makes Close give up when an upload fails
	// retentionInBucket is the longest retention period of the uploads at the last audit, or nil before the first.
	retentionInBucket atomic.Pointer[time.Duration]
	// moveDelayBegan is when rebalancing last started to wait for owners to fill gaps in their archived logs.
	// ShouldDelayPartitionMove resets it to zero when no owner is filling a gap.
	moveDelayBegan time.Time

	mu struct {
		sync.Mutex
		// last is the newest log segment uploaded since the node started, or an empty Upload.
		last *archive.Upload
		// newSegments lists the uploaded log segments that the maintenance loop has not seen yet.
		newSegments []*archive.Upload
		logRate     logUploadRateMeter
		// gapBounds holds the timestamp ranges of the writes that may be missing from the archived log, oldest gap
		// first.
		gapBounds []gapTimestampRange
		// lastAuditResult is what the node found when it last checked which of its data the bucket contains.
		lastAuditResult auditResult
		stageErrors     [numStages]error
		// reportedUntil is the latest restorable time that Status has computed from the members' progress reports.
		// It may be reset when objects turn out to be missing from the bucket.
		reportedUntil int64
		// uploadedUntil is the latest restorable time according to the uploaded log segments. It may lag behind
		// reportedUntil, because idle nodes report their progress without uploading anything.
		uploadedUntil int64
		// streams holds the IDs of the log streams that the members were uploading at the last Status call. If a
		// stream has ended by the next call, its member may have crashed.
		streams []uint64
	}
}

// An archivingStage is a part of the archiver's work whose last error is tracked separately.
type archivingStage int

const (
	stageSend archivingStage = iota
	stageBackfill
	stageAudit
	stageFindEarlierUploads
	stageCheckRestoreSource
	stageCleanup
	numStages
)

// New returns an Archiver that immediately starts to collect the node's writes. It must be called before
// cluster.Listen.
func New(life *run.Lifecycle, st *store.Store, cl *cluster.Cluster, cfg Config) *Archiver {
	a := &Archiver{Config: cfg, life: life, store: st, cluster: cl, opened: time.Now()}
	a.mu.last = &archive.Upload{}
	a.logUploader = logUploader{
		archiver:    a,
		busy:        run.NewSemaphore(1),
		wake:        run.NewSignal(),
		previousRun: st.Pin.LoadFromDisk(),
		free:        new(logBatch),
	}
	a.maintenance = maintenanceWorker{archiver: a, wake: run.NewSignal(), catalog: cfg.Remote.EmptyCatalog(), pruner: archive.Pruner{Keep: cfg.Keep}}
	cfg.Remote.RequireExistingDirectory(cfg.LocalState.get().Directory)
	a.collector.init(a, a.logUploader.previousRun.Through)
	a.loadGapTimestampRanges()
	st.SetArchiveObserver(a.collector.addRecord)
	cl.HandleBroadcast(opArchive, a.handleReportRequest)
	return a
}

// Start begins the background work.
func (a *Archiver) Start() {
	a.life.Go(a.logUploader.loop)
	a.life.Go(a.maintenance.loop)
	a.life.Go(a.releaseTombstonesOnLowDisk)
	a.life.Go(a.saveUnarchivedTimestampBounds)
}

// Close uploads the remaining writes. The node must have stopped writing. Close retries until ctx ends, and then
// returns the bucket's last error.
func (a *Archiver) Close(ctx context.Context) error {
	a.store.AwaitPendingWrites()
	if !a.collector.hasEverStoredPartitions() || a.store.Loading.PendingPartitions() != nil {
		return nil
	}
	var lastErr error
	for {
		err := a.logUploader.flush(ctx, flushIfDue)
		if err == nil {
			err = a.maintenance.uploadBackupsAtClose(ctx)
		}
		if err == nil {
			err = a.logUploader.flush(ctx, flushAtClose)
		}
		// Writes dropped from the upload buffer are an error only if this node still owns partitions. Otherwise the
		// new owners archive them.
		isOwner := a.store.Place().Owned.Len() > 0
		if err == nil && isOwner && a.logUploader.overflowStream.Load() != 0 {
			return errWritesDropped
		}
		switch {
		case err != nil && ctx.Err() != nil:
			return cmp.Or(lastErr, err)
		case a.noRetries.Load() || !errors.Is(err, errs.Unavailable):
			return err
		}
		lastErr = err
		_ = run.Pause(ctx, minRetryDelay)
	}
}

var errWritesDropped = errors.New("kvstore: the bucket has not kept up with the writes, " +
	"and this node could not upload the missing ones before it stopped")

// StopRetrying makes Close give up when an upload fails, instead of retrying until the bucket is available.
func (a *Archiver) StopRetrying() { a.noRetries.Store(true) }

// releaseTombstonesOnLowDisk stops retaining tombstones for the archive if archiving is stuck and disk space is low.
// Compactions may then purge deletes that were never uploaded, so the archive will need new base backups.
func (a *Archiver) releaseTombstonesOnLowDisk() {
	const every = 10 * time.Second
	var before *store.ArchivePosition
	for a.life.SleepUnlessStopped(every + a.store.Self.TimerJitter()) {
		held := a.store.Pin.PinnedPosition()
		stuck := held != nil && held == before && (a.lastErrorOfStage(stageSend) != nil || held.Stream != a.lastLogSegment().Stream)
		if stuck && a.DiskIsShort() {
			err := a.store.Pin.Release()
			a.life.Logger.Warn("kvstore: disk space is low while the archive is behind; "+
				"deleted keys are purged, and the archive will need new bases", "err", err)
		}
		before = held
	}
}

// newPacer returns a function that a job calls between its steps. The function pauses as long as the store's
// throttle requires.
func (a *Archiver) newPacer(ctx context.Context) (pauseBetweenSteps func(pace.JobKind) error) {
	// To leave resources for client calls, a background job pauses in proportion to the time that it has just
	// worked. Work shorter than shortestStep is not worth a timer. Time beyond longestStep is ignored, because it
	// was probably spent waiting for the bucket.
	const (
		shortestStep = 250 * time.Microsecond
		longestStep  = 4 * time.Millisecond
	)
	since := time.Now()
	return func(job pace.JobKind) error {
		if worked := time.Since(since); worked >= shortestStep && !a.life.Stopped() {
			_ = run.Pause(ctx, a.store.Throttle.PauseDurationAfterWork(job, min(worked, longestStep)))
			since = time.Now()
		}
		return run.TranslateContextErr(ctx)
	}
}

// hasLightCallers reports whether the node has callers, and writes slowly enough for the archive to keep up at its
// usual pace.
func (a *Archiver) hasLightCallers() bool {
	const maxLogBytesPerSecond = 8 << 20
	if a.life.Stopped() || !a.store.Throttle.IsBusyWithClients() || a.collector.isBatchNearUploadSize() {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.logRate.short <= maxLogBytesPerSecond
}

// newRandomID returns an ID for an object name that is very likely unique across all nodes.
func (a *Archiver) newRandomID() uint64 { return run.MixBits(a.store.Self.Actor + a.idCounter.Add(1)) }

func (a *Archiver) newUploadName(kind archive.ObjectKind, stream uint64, from int64) archive.Name {
	return archive.Name{
		Cluster: archive.ClusterIDOf(a.store.Place().Epoch),
		Kind:    kind,
		From:    from,
		Through: from,
		UID:     a.store.Self.UID,
		Stream:  stream,
		Random:  a.newRandomID(),
	}
}

// lastLogSegment returns the newest log segment uploaded since the node started, or an empty Upload.
func (a *Archiver) lastLogSegment() *archive.Upload {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.last
}

func (a *Archiver) lastErrorOfStage(s archivingStage) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.stageErrors[s]
}

// recordStageResult saves the latest error of one stage of archiving, or nil, for Status to report.
func (a *Archiver) recordStageResult(s archivingStage, err error) {
	if a.life.Stopped() || errs.IsAny(err, errInterrupted, errs.Stale) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.stageErrors[s] = err
}

// DescribeLocalError describes this node's current archiving error, or returns "". It does not contact other members.
func (a *Archiver) DescribeLocalError() string {
	if fault := a.localReport().Fault; fault != "" {
		return a.store.Self.ID + ": " + fault
	}
	return ""
}
