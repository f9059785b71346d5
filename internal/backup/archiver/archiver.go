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
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
)

// A Config has the settings of kvstore.Archive.
type Config struct {
	Remote      *archive.Remote
	Keep, Every time.Duration
	// BufferBytes bounds the tail that is being filled. One more may be on its way.
	BufferBytes int
	// DiskIsShort reports whether the node needs the room that deleted keys take.
	DiskIsShort func() bool
	LocalState  *LocalState
	// ComesBackFrom is the archive that the cluster restores by itself after a stop of all nodes, or nil.
	ComesBackFrom *archive.Remote
}

// An Archiver writes one node's share of an archive.
type Archiver struct {
	Config
	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster

	collector   recordCollector
	tails       tailUploader
	maintenance maintenance
	idCounter   atomic.Uint64
	opened      time.Time
	noRetries   atomic.Bool // see StopRetrying

	mu struct {
		sync.Mutex
		last          *archive.Upload   // the newest tail of this start
		newTails      []*archive.Upload // the tails that maintenance has not taken yet
		auditResult   auditResult       // of the last audit
		stageErrors   [numStages]error
		reportedUntil int64    // the highest Status.Until since that audit
		uploadedUntil int64    // the same, without the time for which nodes were idle
		streams       []uint64 // of the members that have answered the last Status
	}
}

// A workStage is a part of the work that can fail by itself.
type workStage int

const (
	stageSend workStage = iota
	stageBackfill
	stageAudit
	stageFindEarlierUploads // the node's earlier objects
	stageCheckRestoreSource // from the archive, after a stop of all nodes
	stageCleanup
	numStages
)

// New begins to collect what the node logs. It must precede cluster.Listen.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, cfg Config) *Archiver {
	a := &Archiver{Config: cfg, life: life, store: st, cluster: cl, opened: run.Now()}
	a.tails = tailUploader{archiver: a, busy: run.NewSemaphore(1), wake: run.NewSignal(), previousRun: st.Hold.Resume(), free: new(tailBatch)}
	a.maintenance = maintenance{archiver: a, wake: run.NewSignal(), catalog: cfg.Remote.Empty(), pruner: archive.Pruner{Keep: cfg.Keep}}
	cfg.Remote.KnowsDirectory(cfg.LocalState.get().Directory)
	a.collector.init(a, a.tails.previousRun.Through)
	st.Tap(a.collector.addRecord)
	cl.HandleAll(opArchive, a.handleReportRequest)
	return a
}

// Start begins the background work.
func (a *Archiver) Start() {
	a.life.Go(a.tails.loop)
	a.life.Go(a.maintenance.loop)
	a.life.Go(a.releasePinOnLowDisk)
}

// Close uploads what is left, once the node has stopped and logs nothing more. It tries until ctx ends, and then
// tells what the bucket has said last.
func (a *Archiver) Close(ctx context.Context) error {
	a.store.AwaitLogged()
	if !a.collector.hasEverStoredPartitions() || a.store.Loading.Pending() != nil {
		return nil
	}
	var lastErr error
	for {
		err := a.tails.flush(ctx, flushIfDue)
		if err == nil {
			err = a.maintenance.backfillAtClose(ctx)
		}
		if err == nil {
			err = a.tails.flush(ctx, flushAtClose)
		}
		isOwner := a.store.Place().Owned.Len() > 0 // else its successors make up for it
		if err == nil && isOwner && a.tails.overflowStream.Load() != 0 {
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

var errWritesDropped = errors.New("kvstore: the bucket has not kept up with the writes, and this node could not make up for them before it stopped")

// StopRetrying has Close give up at its next error.
func (a *Archiver) StopRetrying() { a.noRetries.Store(true) }

// releasePinOnLowDisk lets go of the deletes that the archive lacks when the disk runs short. New bases make up for them.
func (a *Archiver) releasePinOnLowDisk() {
	const every = 10 * time.Second
	var before *store.HoldPoint
	for a.life.Pause(every + a.store.Self.Jitter()) {
		held := a.store.Hold.Point()
		stuck := held != nil && held == before && (a.stageError(stageSend) != nil || held.Stream != a.lastTail().Stream)
		if stuck && a.DiskIsShort() {
			err := a.store.Hold.Release()
			a.life.Logger.Warn("kvstore: the disk runs short while the archive is behind; deleted keys are purged, and the archive will need new bases", "err", err)
		}
		before = held
	}
}

// newPacer gives what a job calls between its steps, to pause as the scheduler says.
func (a *Archiver) newPacer(ctx context.Context) func(pace.Job) error {
	// A step that has taken longer was waiting for the bucket, and a shorter one is not worth a timer.
	const shortestStep, longestStep = 250 * time.Microsecond, 4 * time.Millisecond
	since := run.Now()
	return func(job pace.Job) error {
		if worked := run.Since(since); worked >= shortestStep && !a.life.Stopped() {
			_ = run.Pause(ctx, a.store.Throttle.Rest(job, min(worked, longestStep)))
			since = run.Now()
		}
		return run.Ended(ctx)
	}
}

// newRandomID gives a number for a name, which no other call on any node is likely to give.
func (a *Archiver) newRandomID() uint64 { return run.Mix(a.store.Self.Actor + a.idCounter.Add(1)) }

func (a *Archiver) newUploadName(kind archive.Kind, stream uint64, from int64) archive.Name {
	return archive.Name{Cluster: archive.ClusterOf(a.store.Place().Epoch), Kind: kind, From: from, Through: from, UID: a.store.Self.UID, Stream: stream, Random: a.newRandomID()}
}

// lastTail is the newest one of this start, or an empty one.
func (a *Archiver) lastTail() *archive.Upload {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.last == nil {
		return &archive.Upload{}
	}
	return a.mu.last
}

func (a *Archiver) stageError(s workStage) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.stageErrors[s]
}

// recordStageResult records how a stage has ended, and logs when it begins or ceases to fail.
func (a *Archiver) recordStageResult(s workStage, err error) {
	if a.life.Stopped() || errs.Is(err, errInterrupted, errs.Stale) {
		return
	}
	a.mu.Lock()
	before := a.mu.stageErrors[s]
	a.mu.stageErrors[s] = err
	a.mu.Unlock()
	switch log := a.life.Logger; {
	case (err == nil) == (before == nil):
	case err == nil:
		log.Info("kvstore: a trouble of the archive is over", "was", before)
	case s == stageCleanup:
		log.Warn("kvstore: the archive keeps more objects than it needs", "err", err)
	default:
		log.Error("kvstore: the archive is in trouble", "err", err)
	}
}
