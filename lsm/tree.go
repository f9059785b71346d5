package lsm

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/cache"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// A Tree is an open directory. All methods are for any goroutine.
type Tree struct {
	// Locks are leaves, with these exceptions: a memtable's View takes all of its
	// shards in order; a shard allocates from its memtable's arena, and that from the
	// pool; and sweeping comes before mu and before balance, which comes before
	// metadata and cache.
	//
	// No lock is held across I/O, channel operations or callbacks, with two exceptions:
	// sweeping is held while tables are closed and removed, and a shard calls
	// Options.Join and Dots, which must not block. Picking a compaction under mu only
	// computes.
	//
	// A "turn" is a channel of capacity 1 used as a mutex that may be held across I/O.

	o              Options
	dir            string
	readaheadLimit uint64 // see fits
	cold           string // where cold tables are; empty without Options.ColdDir
	clock          *vclock.Clock
	lock           io.Closer
	coldLock       io.Closer // of cold; nil while that is not there; owned by recovery, then by who has the turn to make it
	sliceShift     uint
	waiters        sync.Pool // of *waiter
	lookups        sync.Pool // of *lookup
	memory         *offheap.Pool
	cache          *cache.Cache // nil: none
	metadata       metadataCache
	cacheSizer     cacheSizer

	version  atomic.Pointer[version]      // nil after Close
	active   atomic.Pointer[memTable]     // the first mem of version
	observer atomic.Pointer[func(Record)] // see Observe
	nextFile atomic.Uint64                // the next unused file number
	// memtables were made so far; flushed is the number of the last one in tables.
	memtables, flushed atomic.Uint64

	queue *wal.Buffer
	// Owned by logLoop, or who stands in for it, except where noted.
	log            *wal.Writer // but Prepare, Release, Segments, Limit and DropNext
	recoveredTail  []byte      // records for its first segment: see recovery.wait
	sync           syncTimer
	severalWriters bool      // the last group was of several writers
	lastFlush      lastFlush // Close reads it when logLoop has ended

	manifest *manifest.Manifest
	editLock chan struct{} // capacity 1: the turn to edit the manifest

	flushEnded        chan struct{} // capacity 1: wakes logLoop when a memtable was flushed, or cannot be
	flushSignal       chan struct{} // capacity 1: wakes flushLoop
	prepareSignal     chan struct{} // capacity 1: wakes prepareLoop
	compactSignal     chan struct{} // capacity 1: wakes a compactLoop
	maintenanceSignal chan struct{} // capacity 1: wakes maintenanceLoop
	discardMu         sync.Mutex    // held by the one sweep
	coldMoveLock      chan struct{} // capacity 1: the turn to move tables to the cold directory
	coldCreateLock    chan struct{} // capacity 1: the turn to make the cold directory
	coldState         coldVolumeState
	activity          idleState
	pacing            pacingState
	sampler           samplerState
	space             spaceState
	leftovers         leftoverFiles
	// horizonMoves counts the calls of HorizonMoved.
	horizonMoves     atomic.Uint64
	openedAt         time.Time     // for differences
	versionsReleased chan struct{} // closed when no version is held any more, after Close
	failed           chan struct{} // closed by fail
	stopping         chan struct{} // closed when the background is to end
	stopped          atomic.Bool   // the same, to be polled
	closing          atomic.Bool   // Close has begun, and has closed the queue
	isolated         atomic.Bool   // see Isolate
	closeStarted     chan struct{} // closed by Close at its beginning
	flushBlocked     atomic.Bool   // flushes find no space, or wait for a merge that does not, or the reserve has none
	reserve          flushReserve
	logBlocked       atomic.Bool           // a lazy log waits for space: see retryUntilSpace
	lastShortage     atomic.Pointer[error] // what was missing last; see lacking
	stats            stats
	ghost            ghostState

	mu struct {
		sync.Mutex
		rotations           []*rotationRequest      // asked for by Flush
		refused             chan struct{}           // closed, and replaced, when a flush finds no space
		manualCompactions   []*manualCompaction     // asked for by Compact
		busy                map[*run]bool           // inputs of the compactions that run
		bottoms             int                     // how many of those make a bottom
		garbage             []sliceGarbage          // by slice, as the last survey found it
		expiries            []int64                 // steps of expiry that surveys have found; see Expired
		groupGarbage        map[uint64]groupGarbage // by the first token of each group
		dueGroups           []groupGarbage          // groups that wait for their compaction
		isDeadBehindHorizon []*tableFile
		corrupt             []*tableFile      // damaged, to be set aside
		unreadable          []unreadableTable // that could not be read
		versions            int               // that are held, and pinned tables
		logDone             bool              // logLoop has ended
		closed              bool
		err                 error // of the first failure
	}
	closeDone     chan struct{} // closed when Close has finished; closeErr is set before
	closeErr      error
	background    sync.WaitGroup // logLoop
	workers       sync.WaitGroup // prepareLoop, flushLoop, each compactLoop, maintenanceLoop, scrubLoop
	closeBlockers sync.WaitGroup // calls that Close waits for; see hold
}

// Identity tells the directory from all others: a restored checkpoint has another
// than the tree that it was made of.
func (t *Tree) Identity() [16]byte { return t.manifest.State().Directory }

// failure gives the error that ended writing, or nil.
func (t *Tree) failure() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.err
}

// newMemtable makes a memtable for about that many keys, whose log begins with the
// given segment.
func (t *Tree) newMemtable(first uint64, keys int) *memTable {
	return &memTable{
		Table: memtable.New(memtable.Options{
			Shards: t.o.Shards, Bytes: t.o.MemtableBytes, Keys: keys, Pool: t.memory, Join: t.mergeRecords,
		}),
		number: t.memtables.Add(1), firstSegment: first, segments: 1, flushed: make(chan struct{}),
		numReadBits: uint64(t.o.MemtableBytes / bytesPerReadBit),
	}
}

// fail ends all writing, for good. The first cause counts.
func (t *Tree) fail(cause error) error {
	f := &readOnlyError{cause}
	t.queue.Close(f)
	t.mu.Lock()
	first := t.mu.err == nil
	if first {
		t.mu.err = f
	}
	err := t.mu.err
	t.mu.Unlock()
	if first {
		t.o.Logger.Error("lsm: no more writes", "cause", cause)
		notifyListener(t.o.Logger, t.o.Events.Failed, ErrorInfo{cause})
		close(t.failed)
		t.queue.Signal()
		wake(t.flushEnded)
		wake(t.flushSignal)
		wake(t.compactSignal)
	}
	return err
}

// A readOnlyError is an ErrReadOnly with its cause.
type readOnlyError struct{ cause error }

func (f *readOnlyError) Error() string   { return ErrReadOnly.Error() + ": " + f.cause.Error() }
func (f *readOnlyError) Unwrap() []error { return []error{ErrReadOnly, permanentError{f.cause}} }

// Close writes and syncs what was submitted, flushes it if that is cheap, ends the background work and calls
// like Ingest and Checkpoint, waits for reads and scans that still run, and unlocks
// the directory. When that takes long the log says what it waits for: a scan that was
// left by iter.Pull2 without its stop never ends. It gives the error that ended writing, if there was one. It may be
// called twice, but not from a completion, nor from the body of a Scan, nor from the
// records of an Ingest.
func (t *Tree) Close() error {
	t.mu.Lock()
	again := t.mu.closed
	t.mu.closed = true
	t.mu.Unlock()
	if again {
		<-t.closeDone
		return t.closeErr
	}
	err := t.failure()
	t.queue.Close(ErrClosed)
	t.closing.Store(true)
	close(t.closeStarted)
	t.queue.Signal()
	wake(t.flushEnded)
	t.waitAndWarn("the log to be written and synced", t.background.Wait)
	t.waitAndWarn("the last flush", t.awaitLastFlush)
	if err == nil {
		err = t.failure()
	}
	t.closeErr = errors.Join(err, t.shutDown())
	close(t.closeDone)
	return t.closeErr
}

// waitAndWarn calls wait, and logs a warning if that takes long.
func (t *Tree) waitAndWarn(what string, wait func()) {
	work.WaitWithReports(wait, func() { t.o.Logger.Warn("lsm: Close waits", "directory", t.dir, "for", what) })
}

// shutDown ends everything but the log's goroutine, which has ended.
func (t *Tree) shutDown() error {
	t.stopped.Store(true)
	close(t.stopping)
	t.waitAndWarn("a flush, a compaction or a callback", t.workers.Wait)
	t.waitAndWarn("a Checkpoint, an Ingest whose records do not end, or a call like these", t.closeBlockers.Wait)
	t.activity.timer.Stop()
	t.closeReserve()
	t.retireVersion(t.version.Swap(nil))
	t.waitAndWarn("a read, or a scan that was not ended: leave its loop, or call stop if it is an iter.Pull2", func() { <-t.versionsReleased })
	t.memory.Close()
	t.queue.Free()
	t.cache.Close()
	err := t.discardUnusedTables()
	t.releaseResources(t.metadata.close()...)
	err = errors.Join(err, t.recordLogEnd(), t.log.Shrink())
	t.removeLeftovers()
	return errors.Join(err, t.manifest.Close(), t.unlockCold(), t.lock.Close())
}

// recordLogEnd records the end of the log in the manifest, so that the next Open detects
// truncation, and then trims the log's unused space. On a full volume it is skipped.
func (t *Tree) recordLogEnd() error {
	at := t.log.At()
	end := base.LogEnd{Segment: at.Segment, Sequence: at.Sequence}
	// An end before the log's first segment would later count as evidence that this segment never had a group.
	state := t.manifest.State()
	if t.failure() != nil || t.log.Unsynced() || state.LogEnd == end || end.Segment < state.LogFrom {
		return nil
	}
	err := t.applyEdit(manifest.Edit{LogEnd: end, NextFile: t.nextFile.Load()})
	switch {
	case err == nil:
		return t.log.Trim()
	case vfs.Lacking(err):
		return nil
	}
	return err
}

// discardUnusedTables discards the tables that no version references. It also waits for a concurrent
// sweep to finish.
func (t *Tree) discardUnusedTables() error {
	t.discardMu.Lock()
	defer t.discardMu.Unlock()
	t.mu.Lock()
	dead := t.mu.isDeadBehindHorizon
	t.mu.isDeadBehindHorizon = nil
	t.mu.Unlock()
	var errs []error
	for _, f := range dead {
		errs = append(errs, f.discard())
	}
	return errors.Join(errs...)
}

// Close flushes a log of middling size. Otherwise a program that is run often and writes little would
// replay the same log at each Open. A shorter one is not worth its tables, and a longer one would delay Close.
const (
	shortLogBytes = 128 << 10
	longLogBytes  = 32 << 20
)

// A lastFlush is the flush that Close waits for.
type lastFlush struct {
	flushed, refused <-chan struct{} // nil if there is none
}

// beginLastFlush seals the active memtable if its flush is worthwhile, and has neither to queue nor to
// make room. It is called by logLoop when all is committed.
func (t *Tree) beginLastFlush() {
	m := t.active.Load()
	logged := m.logBytes.Load()
	if logged <= shortLogBytes || logged > longLogBytes || t.log.Segment() == 0 {
		return
	}
	if t.newestImmutable() != nil || t.hasTooManyRuns() || t.flushBlocked.Load() || t.space.refusingPuts.Load() {
		return
	}
	t.mu.Lock()
	refused := t.mu.refused
	t.mu.Unlock()
	err := t.rotate(false)
	switch {
	case err == nil:
		t.lastFlush = lastFlush{m.flushed, refused}
	case t.log.Err() != nil:
		t.fail(err)
	}
}

// awaitLastFlush follows the end of logLoop. If the flush finds no space, the log keeps the records.
func (t *Tree) awaitLastFlush() {
	if t.lastFlush.flushed == nil {
		return
	}
	select {
	case <-t.lastFlush.flushed:
	case <-t.lastFlush.refused:
	case <-t.failed:
	}
}

// Format is the format version of the directory: 1, unless it was raised.
func (t *Tree) Format() int { return int(t.manifest.State().Version()) }

// RaiseFormat is RaiseFormatTo(2).
func (t *Tree) RaiseFormat() error { return t.RaiseFormatTo(2) }

// RaiseFormatTo gives the directory a format version up to 4, for good: releases that know
// only lower ones refuse it, and its later checkpoints and backups, with ErrIncompatible. The
// change is atomic, and durable on return; after an error the directory has either version.
// If it has that version already, or a higher one, there is no I/O.
func (t *Tree) RaiseFormatTo(version int) error {
	if version < 1 || version > manifest.NewestVersion {
		return fmt.Errorf("%w: format version %d; there are 1 to %d", ErrInvalid, version, manifest.NewestVersion)
	}
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	if t.Format() >= version {
		return nil
	}
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	if err := t.checkWritable(); err != nil {
		return err
	}
	return t.writeManifest(func() error { return t.manifest.RaiseVersion(uint16(version)) })
}
