package lsm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
)

const (
	// erasePollInterval is how often Erase checks whether a compaction or a reader has released its tables.
	erasePollInterval = 10*time.Millisecond + 41*time.Nanosecond
	// maxEraseAttempts limits how often Erase compacts the same token range to get rid of records that must be
	// purged. A compaction keeps a record if the Bloom filter of a newly flushed table matches its key. Because of
	// false positives, about 1% of the records survive each attempt.
	maxEraseAttempts = 8
)

// EraseOptions holds the callbacks of Erase. They run on the goroutine that called Erase. Each may be nil.
type EraseOptions struct {
	// MustPurge reports whether a record must be gone after Erase, for example because it has expired. It is only a
	// check: Options.Horizon still decides what may be purged. Erase fails if a selected record has to be kept.
	MustPurge func(*Record) bool
	// Progress receives the finished fraction of the work, and the name of the file, if any, whose removal Erase is
	// waiting for.
	Progress func(done float64, awaitedFile string)
}

// Erase removes from the tree's files all values that were overwritten, deleted or dropped before the call. It
// replaces the write-ahead log, rewrites every table, deletes quarantined files, and waits until readers have released
// the old tables. It does not overwrite the disk blocks of the files that it deletes.
//
// Reads and writes continue meanwhile, and Options.Rest sets the pace. Erase needs free space for one compaction, and
// returns ErrNoSpace otherwise.
func (t *Tree) Erase(ctx context.Context, o EraseOptions) error {
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	// Erase may remove the prepared WAL segment, which deletes rely on when the volume is full.
	defer wake(t.prepareSignal)
	e := &erasure{t: t, ctx: ctx, o: o}
	e.pacer = work.NewPacer(func(worked time.Duration) time.Duration {
		if t.pacer.compactionPressure() > mildPressure {
			// Compactions are behind, and may be waiting for the runs that Erase is rewriting. A pause would hold
			// them up, and so delay writers.
			return 0
		}
		return t.pacer.backgroundPauseDuration(worked)
	})
	firstNewSegment, err := e.replaceLog()
	if err != nil {
		return err
	}
	for slice := range 1 << (64 - t.sliceShift) {
		if err := e.rewriteKeyspaceSlice(slice); err != nil {
			return err
		}
		if err := e.eraseDroppedRanges(slice); err != nil {
			return err
		}
	}
	if err := e.removeObsoleteFiles(t.dir, firstNewSegment); err != nil || t.cold.dir == "" {
		return err
	}
	err = e.removeObsoleteFiles(t.cold.dir, 0)
	if errors.Is(err, fs.ErrNotExist) && !t.hasColdTables() {
		return nil // Without cold tables, the cold directory may never have been created.
	}
	return err
}

// An erasure is the state of one call of Erase. Its compactions run on the caller's goroutine, so that their slow pace
// does not occupy a compactLoop.
type erasure struct {
	t     *Tree
	ctx   context.Context
	o     EraseOptions
	pacer *work.Pacer

	token        uint64 // highest token rewritten so far
	unpacedBytes int    // bytes read since the last chance to pause
	unpurged     int    // number of records that the current job kept although MustPurge selects them
}

// replaceLog flushes the memtables and switches the WAL to new segment files, since recycled files may still
// contain old values. It returns the lowest file number that a new segment can have.
func (e *erasure) replaceLog() (first uint64, err error) {
	t := e.t
	// Flush first. Under an asynchronous sync policy, values that must be erased may still be in the WAL buffer,
	// and would otherwise end up in the new segment.
	if err := t.flushAndReleaseLog(); err != nil {
		return 0, err
	}
	first, err = t.log.StopRecyclingOldSegments()
	for err == nil && t.manifest.State().LogFrom < first {
		err = t.flushAll(&rotationRequest{lowPriority: true, force: true})
	}
	return first, err
}

// rewriteKeyspaceSlice merges all runs of a keyspace slice, chunk by chunk in token order. Finished chunks are never
// revisited, so the rewrite ends even if writes keep arriving.
func (e *erasure) rewriteKeyspaceSlice(slice int) error {
	t := e.t
	left := t.sliceSpan(slice)
	planLocked := func(v *version) *compactionJob {
		runs := v.slices[slice]
		if len(runs) == 0 {
			return nil
		}
		j := &compactionJob{v: v, slice: slice, runs: runs, level: compaction.Bottom, span: base.AllTokens, coversAllRuns: true}
		if left != t.sliceSpan(slice) || t.needsChunking(j.inputBytes()) {
			t.limitJobToChunkLocked(j, left.Lo)
		}
		return j
	}
	for attempt := 1; ; attempt++ {
		j, err := e.runJob(slice, planLocked, t.compact)
		switch {
		case err != nil || j == nil:
			return err
		case e.unpurged > 0 && attempt == maxEraseAttempts:
			return fmt.Errorf("lsm: %d expired records cannot be purged yet", e.unpurged)
		case e.unpurged > 0:
			if err := t.flushAndReleaseLog(); err != nil {
				return err
			}
		case j.span.Hi >= left.Hi:
			return nil
		default:
			left.Lo = j.span.Hi + 1
			attempt = 0
		}
	}
}

// eraseDroppedRanges rewrites the tables of a keyspace slice to remove the bytes of dropped token ranges. For example, a
// compaction that covers only part of a table marks that part as dropped, but leaves its bytes in the file.
func (e *erasure) eraseDroppedRanges(slice int) error {
	firstNewTable := e.t.nextFile.Load()
	planLocked := func(v *version) *compactionJob {
		for _, r := range v.slices[slice] {
			for _, f := range r.files {
				if f.ID < firstNewTable && len(v.dropped[f.ID]) > 0 {
					return &compactionJob{v: v, slice: slice, runs: []*run{r}, level: r.level, span: base.AllTokens, table: f}
				}
			}
		}
		return nil
	}
	for {
		j, err := e.runJob(slice, planLocked, e.t.trimTable)
		if err != nil || j == nil {
			return err
		}
	}
}

// runJob executes the job that planLocked returns, and plans again if its inputs change meanwhile. It returns nil if
// there is no job.
func (e *erasure) runJob(
	slice int, planLocked func(*version) *compactionJob, execute func(*compactionJob) error,
) (*compactionJob, error) {
	t := e.t
	ranOutOfSpace := false
	for {
		j, err := e.beginJob(slice, planLocked)
		if j == nil {
			return nil, err
		}
		e.unpurged = 0
		err = e.ensureSpace(j.claimedBytes)
		if err == nil {
			err = execute(j)
		}
		t.finishCompaction(j, err)
		wake(t.compactSignal)
		if err == nil {
			return j, e.awaitReadersOfOldTables(j)
		}
		if errors.Is(err, ErrNoSpace) && !ranOutOfSpace {
			// The WAL may have preallocated a segment just after ensureSpace, which will now release it.
			ranOutOfSpace = true
			continue
		}
		if !errors.Is(err, errInputsChanged) {
			return nil, err
		}
	}
}

// beginJob waits until no other job uses the runs of a keyspace slice. It then calls planLocked to plan a
// compaction, and reserves that compaction's inputs. No automatic compaction starts in the slice during the wait.
func (e *erasure) beginJob(slice int, planLocked func(*version) *compactionJob) (*compactionJob, error) {
	t := e.t
	t.mu.Lock()
	t.mu.slicesToErase = append(t.mu.slicesToErase, slice)
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		i := slices.Index(t.mu.slicesToErase, slice)
		t.mu.slicesToErase = slices.Delete(t.mu.slicesToErase, i, i+1)
		t.mu.Unlock()
		wake(t.compactSignal)
	}()
	for {
		j, busy := e.tryBeginJob(slice, planLocked)
		if !busy {
			return j, nil
		}
		if err := e.wait(""); err != nil {
			return nil, err
		}
	}
}

// tryBeginJob plans a compaction of a keyspace slice and reserves its inputs. If other work is in the way, it
// returns at once with busy set.
func (e *erasure) tryBeginJob(slice int, planLocked func(*version) *compactionJob) (j *compactionJob, busy bool) {
	t := e.t
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	t.mu.Lock()
	spaceIsTaken := t.space.refusingPuts.Load() && t.mu.bottoms > 0
	isBusy := func(r *run) bool { return t.mu.busy[r] }
	busy = t.version.Load() != v || spaceIsTaken || slices.ContainsFunc(v.slices[slice], isBusy)
	if !busy {
		j = planLocked(v)
	}
	if j == nil {
		t.mu.Unlock()
		return nil, busy
	}
	j.erasure = e
	// Cold data stays cold, because the main volume may be too small for it.
	belongsInColdDir := t.o.ColdBottom || slices.ContainsFunc(j.runs, (*run).hasColdTable)
	j.cold = j.level == compaction.Bottom && belongsInColdDir && !t.cold.writeFailed.Load()
	t.claimJobLocked(j)
	t.mu.Unlock()
	for _, r := range j.runs {
		t.pinAll(r.files...)
	}
	return j, false
}

func (r *run) hasColdTable() bool {
	return slices.ContainsFunc(r.files, func(f *tableFile) bool { return f.Cold })
}

// ensureSpace checks that n bytes can be written, and releases preallocated space if it is needed.
func (e *erasure) ensureSpace(n int64) error {
	t := e.t
	if t.space.freeBytesWithHeadroom() < n {
		// On a small volume, a preallocated WAL segment may have taken some of the space for compactions.
		t.log.RemoveIdleSegments()
		if err := t.log.RemovePreparedSegment(); err != nil {
			return err
		}
	}
	if available := t.space.freeBytesWithHeadroom(); available < n {
		return fmt.Errorf("%w: rewriting the next tables may take %d bytes, and %d are available", ErrNoSpace, n, available)
	}
	if t.spaceForCompaction() < n {
		t.space.releaseHeadroom()
	}
	return nil
}

// trackProgressAndPace updates the progress of Erase after a compaction has read n bytes to produce r, and pauses if
// necessary. It returns an error if the compaction must stop.
func (e *erasure) trackProgressAndPace(r *Record, n int, purged bool) error {
	if !purged && e.o.MustPurge != nil && e.o.MustPurge(r) {
		e.unpurged++
	}
	e.token = max(e.token, r.Token)
	e.unpacedBytes += n + recordBytes
	if e.unpacedBytes < stepBytes {
		return nil
	}
	e.unpacedBytes = 0
	e.pacer.MaybePause()
	return e.reportProgress("")
}

// reportProgress calls EraseOptions.Progress, and returns an error if the erasure must stop.
func (e *erasure) reportProgress(awaitedFile string) error {
	if e.o.Progress != nil {
		e.o.Progress(float64(e.token)/(1<<64), awaitedFile)
	}
	if err := e.t.checkWritable(); err != nil {
		return err
	}
	return e.ctx.Err()
}

// wait sleeps for one poll interval, and returns an error if the erasure must stop.
func (e *erasure) wait(awaitedFile string) error {
	e.t.pacer.sleepUnlessStopping(erasePollInterval)
	return e.reportProgress(awaitedFile)
}

// awaitReadersOfOldTables waits until no reader uses the tables that j has replaced. Otherwise one long scan or
// checkpoint would keep all old tables on disk while Erase writes new ones, doubling the disk usage.
func (e *erasure) awaitReadersOfOldTables(j *compactionJob) error {
	// Always pause at least once, so that automatic compactions that were waiting for job j can start.
	err := e.wait("")
	for _, r := range j.runs {
		for _, f := range r.files {
			for err == nil && f.obsolete.Load() && f.versions.Load() > 0 {
				err = e.wait(f.name())
			}
		}
	}
	return errors.Join(err, e.t.discardUnusedTables())
}

// removeObsoleteFiles waits until the obsolete tables and old WAL segments in dir are gone, and deletes its quarantined
// files. It goes by the directory's listing, so it also notices a file that the tree has lost track of.
func (e *erasure) removeObsoleteFiles(dir string, firstNewSegment uint64) error {
	t := e.t
	names, err := t.o.FS.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		_, isTable := base.ParseTableName(name)
		segment, isSegment := base.ParseLogName(name)
		if isTable || (isSegment && segment < firstNewSegment) {
			if err := e.awaitRemovalIfObsolete(path.Join(dir, name)); err != nil {
				return err
			}
		}
	}
	// List the directory again, to find tables that were quarantined during the wait. A corrupt table gets its
	// quarantine suffix only after its last reader has finished.
	names, err = t.o.FS.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if path.Ext(name) != base.DamagedSuffix {
			continue
		}
		if err := t.o.FS.Remove(path.Join(dir, name)); !isRemovedOrMissing(err) {
			return err
		}
	}
	return t.o.FS.SyncDir(dir)
}

// awaitRemovalIfObsolete waits until a file is a table of the current version, or no longer exists.
func (e *erasure) awaitRemovalIfObsolete(name string) error {
	t := e.t
	for !t.isLiveTable(name) {
		t.log.RemoveIdleSegments()
		t.removeLeftovers()
		_, err := t.o.FS.Stat(name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err := errors.Join(err, t.discardUnusedTables(), e.wait(name)); err != nil {
			return err
		}
	}
	return nil
}

func (t *Tree) isLiveTable(name string) bool {
	id, _ := base.ParseTableName(path.Base(name))
	f := t.pinTable(id)
	if f == nil {
		return false
	}
	defer t.unpin(f)
	return f.name() == name
}
