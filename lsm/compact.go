package lsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

const (
	// maxRuns bounds the runs of a slice: flushes wait beyond it.
	maxRuns = 40
	// maxCompactors bounds the compactions at one time.
	maxCompactors = 4
	// yieldRecords is how often the background lets others run: much more often
	// than the scheduler would see to it, which is every 10 ms.
	yieldRecords = 64
)

// numCompactors is how many compactions run at one time. There are two at least,
// since a bottom takes long and may not hold up the others.
func numCompactors() int { return min(max(runtime.GOMAXPROCS(0), 2), maxCompactors) }

// HorizonMoved says that Options.Horizon has risen: tables that now hold mostly
// what may be purged are merged.
func (t *Tree) HorizonMoved() {
	t.horizonMoves.Add(1)
	wake(t.compactSignal)
}

// hasTooManyRuns reports whether a slice has so many runs that flushes must wait.
func (t *Tree) hasTooManyRuns() bool {
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	return slices.ContainsFunc(v.slices, func(s []*run) bool { return len(s) >= maxRuns })
}

// compactLoop carries out compactions, one at a time, and deletes the tables that
// nobody needs any more. Several of these goroutines share the work.
func (t *Tree) compactLoop() {
	defer t.workers.Done()
	retry := stoppedTimer(func() { wake(t.compactSignal) })
	defer retry.Stop()
	for !t.stopped.Load() {
		again := false
		err := t.discardUnusedTables()
		if err == nil {
			again, err = t.compactNext()
		}
		switch err = t.handleCompactionError(err); {
		case vfs.Lacking(err):
			t.reportShortage("compaction", err)
			t.pause(retryAfter) // it has kicked itself: there may have been more to do
			continue
		case errors.Is(err, errCompactionDeferred), errors.Is(err, errColdGone):
			t.o.Logger.Debug("lsm: a compaction is put off", "error", err)
			retry.Reset(retryAfter)
		case errors.Is(err, base.ErrUnreadable):
			t.o.Logger.Debug("lsm: a compaction is put off", "error", err)
			t.pause(retryAfter)
			continue
		case again:
			continue
		}
		select {
		case <-t.compactSignal:
		case <-t.stopping:
		}
	}
	t.completeManualCompactions()
}

// handleCompactionError ends all writing after an error of a compaction that waiting will not
// cure: without compaction reads and space would get ever worse. One that met
// damage in its runs goes on without the damaged tables.
func (t *Tree) handleCompactionError(err error, runs ...*run) error {
	if t.quarantineEnabled() && errors.Is(err, ErrCorrupt) {
		switch again := t.quarantineCorruptTables(); {
		case again != nil:
			err = again
		case !t.areRunsCurrent(runs...):
			err = errInputsChanged
		}
	}
	switch {
	case err == nil, errors.Is(err, errInputsChanged), errors.Is(err, errCompactionDeferred), errors.Is(err, errColdGone), errors.Is(err, ErrClosed), vfs.Lacking(err):
		return err
	case t.quarantineEnabled() && errors.Is(err, base.ErrUnreadable):
		return err // it becomes damage, or passes: see hurt
	}
	return t.fail(err)
}

// errCompactionDeferred says that there is a compaction to do, but no room for it now.
var errCompactionDeferred = errors.New("lsm: a compaction waits for room")

// A compactionJob is a compaction that was begun: its runs are marked busy, and their tables
// pinned. It does not hold its version, which would keep memtables long after their flush.
type compactionJob struct {
	v             *version
	slice         int
	runs          []*run
	level         uint8
	span          base.Span         // all tokens, or those of a piece: see needsChunking
	targetRun     uint64            // the number of the run, one of runs, that a piece adds to; 0: a new one
	coversAllRuns bool              // nothing else is in the slice's tables
	group         bool              // span is the range of a group: see clutter.go
	cold          bool              // it writes to the cold directory
	reclaimsSpace bool              // it makes room, and may use what is held for that
	claimedBytes  int64             // what it has added to space.claimed
	manual        *manualCompaction // that asked for it; nil for the picker's own
	table         *tableFile        // the only table of its one run to rewrite: see pickTrim; nil: all
}

func (j *compactionJob) inputBytes() (n uint64) {
	if j.table != nil {
		return j.table.Bytes
	}
	if j.span != base.AllTokens {
		return j.bytesIn(j.span)
	}
	return j.runBytes()
}

// runBytes are those of the job's runs, also beyond its piece.
func (j *compactionJob) runBytes() (n uint64) {
	for _, r := range j.runs {
		n += r.bytes
	}
	return n
}

// rawBytes are those of the keys and values that the job reads.
func (j *compactionJob) rawBytes() (n int64) {
	for _, r := range j.runs {
		for _, f := range r.files {
			n += int64(f.RawBytes)
		}
	}
	return int64(float64(n) * (float64(j.inputBytes()) / float64(j.runBytes())))
}

// compactNext carries out the most urgent compaction, if there is one.
func (t *Tree) compactNext() (again bool, err error) {
	t.completeManualCompactions()
	if t.o.Loading != nil && t.o.Loading() && t.compactionPressure() < 1 && !t.hasTooManyRuns() {
		return false, nil
	}
	j, err := t.beginCompaction()
	if j == nil {
		t.completeManualCompactions() // there may have been nothing to do for one
		return false, err
	}
	wake(t.compactSignal) // another goroutine may find more
	if j.reclaimsSpace && !j.cold && t.spaceForCompaction() < j.claimedBytes {
		t.releaseHeadroom()
	}
	do := t.compact
	if j.table != nil {
		do = t.trimTable
	}
	err = t.handleCompactionError(do(j), j.runs...)
	if vfs.Lacking(err) && len(j.v.slices[j.slice]) >= maxRuns {
		t.reportFlushBlocked(err) // the flushes that wait for it wait for room
		wake(t.flushSignal)
	}
	t.finishCompaction(j, err)
	if errors.Is(err, errInputsChanged) {
		err = nil // the slice is chosen again, as it is now
	}
	return true, err
}

// beginCompaction chooses a compaction and marks its runs.
func (t *Tree) beginCompaction() (j *compactionJob, err error) {
	for t.failure() == nil {
		v := t.acquireVersion(0)
		if v == nil {
			return nil, nil
		}
		shapes := t.describeRuns(v)
		available := t.spaceForCompaction()
		trim := t.pickTrim(v, available)
		c := t.pickerConditions(available)
		t.mu.Lock()
		if t.version.Load() != v { // what is busy is so in the current version
			t.mu.Unlock()
			t.releaseVersion(v, 0)
			continue
		}
		j, err = t.beginCompactionLocked(v, shapes, c, available, trim)
		t.mu.Unlock()
		t.noteBacklog(shapes, c)
		if j != nil {
			for _, r := range j.runs {
				t.pinAll(r.files...)
			}
		}
		t.releaseVersion(v, 0)
		return j, err
	}
	return nil, nil
}

// noteBacklog sets the debt and the pressure, by which compactions and writers are paced.
func (t *Tree) noteBacklog(shapes [][]compaction.Run, c compaction.PickOptions) {
	due := compaction.Debt(shapes, c)
	t.pacing.pending.Store(int64(due))
	t.pacing.waiting.update(t.elapsed(), t.stats.readBytes.Load(), due)
	c.Slack = uint64(2*t.o.MemtableBytes) + c.Slack/2 // a flush beyond the slack
	if c.Cold {
		c.Slack = uint64(t.o.MemtableBytes / 4)
	}
	t.pacing.tablePressure.Store(math.Float64bits(compaction.Pressure(shapes, maxRuns, c)))
}

// spaceForCompaction is how many bytes a compaction that begins now may write: what is free,
// but for what those that run may still need.
func (t *Tree) spaceForCompaction() int64 {
	free := t.freeBytes()
	if t.isReserveAwaitingRetry() {
		return 0 // What is free was given up for a flush.
	}
	return free - t.pacing.reading.Load()
}

// pickerSlack is compaction.PickOptions.Slack: two memtables, where the volume has room to spare.
func (t *Tree) pickerSlack(available int64) uint64 {
	return uint64(min(2*t.o.MemtableBytes, max(available/8, 0)))
}

// beginCompactionLocked: what Compact asked for comes first. The picker leaves alone the
// slices that still wait for that. A trim, if there is one, begins when nothing else
// runs: on a nearly full volume before the picker's choice, else after it. The compaction
// of a group comes last.
func (t *Tree) beginCompactionLocked(v *version, shapes [][]compaction.Run, c compaction.PickOptions, available int64, trim *compactionJob) (*compactionJob, error) {
	for i, s := range v.slices {
		for k, r := range s {
			shapes[i][k].Busy = t.mu.busy[r]
		}
	}
	j := t.nextManualJobLocked(v)
	if j == nil {
		chosen, err := t.pickLocked(shapes, c, available)
		switch {
		case trim != nil && len(t.mu.busy) == 0 && (len(chosen.Runs) == 0 || t.space.refusingPuts.Load()):
			j = trim
		case trim != nil && t.space.refusingPuts.Load():
			return nil, nil // the room is for the job that runs, and then for the trim
		case err != nil:
			return nil, err
		case len(chosen.Runs) == 0:
			j = t.takeGroupJobLocked(v, available)
			if j == nil {
				return nil, nil
			}
		default:
			j = &compactionJob{slice: chosen.Slice, level: chosen.Level, reclaimsSpace: reclaimsSpace(shapes, chosen)}
			for _, i := range chosen.Runs {
				j.runs = append(j.runs, v.slices[j.slice][i])
			}
		}
	}
	j.v = v
	j.cold = c.Cold && j.level == compaction.Bottom
	if !j.group {
		j.span = base.AllTokens
	}
	if j.manual == nil && j.table == nil && !j.group && t.needsChunking(j.inputBytes()) {
		t.narrowToChunkLocked(j)
	}
	j.coversAllRuns = len(j.runs) == len(v.slices[j.slice])
	for i, r := range v.slices[j.slice] {
		if slices.Contains(j.runs, r) {
			t.mu.busy[r] = true
			shapes[j.slice][i].Busy = true
		}
	}
	if j.level == compaction.Bottom {
		t.mu.bottoms++
	}
	if !j.cold {
		j.claimedBytes = int64(j.inputBytes())
		t.space.claimed.Add(j.claimedBytes)
	}
	return j, nil
}

// pickLocked asks the picker for a compaction that fits in room. A bottom that does
// not must not hold up the small ones. When none fits, one that flushes wait for is
// tried all the same, since it often writes much less than it reads. With nothing to
// do it gives no runs.
func (t *Tree) pickLocked(shapes [][]compaction.Run, c compaction.PickOptions, available int64) (compaction.Job, error) {
	c.Resting = t.activity.idle.Load()
	c.Held = t.awaitsManualCompactionLocked
	j, ok := t.o.pick(shapes, c)
	if ok && j.Level == compaction.Bottom && t.needsChunking(chosenBytes(shapes[j.Slice], j.Runs)) {
		// One piece after another would keep the upper runs of the slice from being merged.
		others := func(s int) bool { return s != j.Slice }
		if tier, due := t.o.pick(shapes, compaction.PickOptions{NoBottoms: true, Held: others, Cold: c.Cold}); due {
			j = tier
		}
	}
	if ok && j.Level == compaction.Bottom && t.mustDeferBottomLocked(shapes[j.Slice], j.Runs) {
		c.NoBottoms = true
		j, ok = t.o.pick(shapes, c)
	}
	if !ok || (c.Cold && j.Level == compaction.Bottom) || t.fitsVolume(shapes, j, available) {
		return j, nil
	}
	c.NoBottoms = true
	small, ok := t.o.pick(shapes, c)
	switch {
	case ok && (t.fitsVolume(shapes, small, available) || len(shapes[small.Slice]) >= maxRuns):
		return small, nil
	case len(shapes[j.Slice]) >= maxRuns:
		return j, nil
	}
	return compaction.Job{}, fmt.Errorf("%w: %d bytes are left for one of slice %d, which may need more", errCompactionDeferred, available, j.Slice)
}

// mustDeferBottomLocked reports whether a merge of the chosen runs into the bottom has to wait for those
// that run. A nearly full volume has room set aside for one only. Two that begin together would
// each count on all of it, and leave the log none.
func (t *Tree) mustDeferBottomLocked(slice []compaction.Run, chosen []int) bool {
	if t.space.refusingPuts.Load() {
		return t.mu.bottoms > 0
	}
	return t.mu.bottoms >= numCompactors()-1 && !t.isShortCompaction(slice, chosen)
}

// isShortCompaction reports whether a compaction of the chosen runs of a slice takes about as long
// as a few flushes. Small ones may wait for that.
func (t *Tree) isShortCompaction(slice []compaction.Run, chosen []int) bool {
	return chosenBytes(slice, chosen) <= uint64(2*t.o.MemtableBytes)
}

func chosenBytes(slice []compaction.Run, chosen []int) (n uint64) {
	for _, i := range chosen {
		n += slice[i].Bytes
	}
	return n
}

// reclaimsSpace reports whether a compaction is one of those for which the room file is kept.
func reclaimsSpace(shapes [][]compaction.Run, j compaction.Job) bool {
	return j.Level == compaction.Bottom && shapes[j.Slice][0].Wasteful
}

// fitsVolume reports whether a compaction, or its next piece, cannot fill the volume.
func (t *Tree) fitsVolume(shapes [][]compaction.Run, j compaction.Job, available int64) bool {
	if reclaimsSpace(shapes, j) {
		available += t.space.fileBytes.Load()
	}
	need := 0.0
	for _, i := range j.Runs {
		r := &shapes[j.Slice][i]
		need += float64(r.Bytes) * (1 - float64(r.Purgeable)/float64(max(r.Records, 1)))
	}
	return min(need, float64(2*t.o.chunkBytes)) <= float64(available)
}

// finishCompaction ends what begin began, after the result is in the current version.
func (t *Tree) finishCompaction(j *compactionJob, err error) {
	t.mu.Lock()
	for _, r := range j.runs {
		delete(t.mu.busy, r)
	}
	if j.level == compaction.Bottom {
		t.mu.bottoms--
	}
	t.space.claimed.Add(-j.claimedBytes)
	if m := j.manual; m != nil {
		m.running--
		if errors.Is(err, errInputsChanged) {
			m.todo = append(m.todo, j.slice)
		} else {
			m.failLocked(err)
		}
	}
	t.mu.Unlock()
	for _, r := range j.runs {
		for _, f := range r.files {
			t.unpin(f)
		}
	}
}

// inputs returns the runs that the job changes. For a group these are only the runs with records in its
// range. Otherwise a bottom would collect a dropped range for every group that was ever compacted.
func (j *compactionJob) inputs() ([]*run, error) {
	if !j.group {
		return j.runs, nil
	}
	var inputs []*run
	for _, r := range j.runs {
		c := runCursor{v: j.v, files: r.tablesBetween(j.span.Lo, j.span.Hi), lo: j.span.Lo, hi: j.span.Hi}
		if c.Next() {
			inputs = append(inputs, r)
		}
		if err := errors.Join(c.Err(), c.Close()); err != nil {
			return nil, err
		}
	}
	return inputs, nil
}

// compact replaces the runs of a job, or a piece of them, by their join.
func (t *Tree) compact(j *compactionJob) error {
	inputs, err := j.inputs()
	if err != nil || len(inputs) == 0 {
		return err
	}
	var cursors []cursor
	var gone dropPlan
	for _, r := range inputs {
		files := r.tablesBetween(j.span.Lo, j.span.Hi)
		cursors = append(cursors, &runCursor{v: j.v, files: files, lo: j.span.Lo, hi: j.span.Hi})
		for _, f := range files {
			gone.dropFromTable(f, f.remainingSpans(j.v.dropped[f.ID]), base.Spans{j.span})
		}
	}
	t.stats.readBytes.Add(j.inputBytes())
	i := CompactionInfo{Slice: j.slice, Runs: len(inputs), Level: int(j.level), ReadBytes: j.inputBytes()}
	began := t.elapsed()
	before := t.tableHorizons(j.runs)
	m := t.newMerger(cursors)
	out := runWriter{t: t, level: j.level, cold: j.cold, bytes: j.runBytes(), slice: j.slice, run: j.targetRun}
	if j.group {
		out.bytes = j.inputBytes()
	}
	purged := nothingStale()
	strayed := slices.ContainsFunc(j.runs, (*run).mayHaveStrays)
	p := t.newCompactionPacer(j.inputBytes())
	p.yieldsToReaders, p.raw = j.manual == nil && !j.reclaimsSpace, j.rawBytes()
	err = t.mergeInto(&out, m, j, false, &purged, p)
	p.done()
	err = errors.Join(err, m.Close())
	if err != nil {
		return out.abandon(err)
	}
	result, err := out.finish()
	if err != nil {
		return out.abandon(err)
	}
	horizonsUnchanged := slices.Equal(before, t.tableHorizons(j.runs))
	for _, f := range result {
		f.strayLimit = maxStrayLimit(j.runs)
		f.purged = j.coversAllRuns && horizonsUnchanged && !strayed && (t.o.Horizon == nil || !t.tableHorizon(&f.Table).Less(f.MaxDot))
		gone.edit.Add = append(gone.edit.Add, f.Table)
		t.stats.compactedBytes.Add(f.Bytes)
		i.WrittenBytes += f.Bytes
	}
	if err := t.installCompaction(inputs, result, &gone, purged); err != nil {
		return out.abandon(err)
	}
	if !defences.HoldFiles {
		for _, f := range gone.removed {
			_ = f.discard()
			f.removeOrQuarantine()
		}
	}
	if t.space.refusingPuts.Load() {
		wake(t.space.samplingSignal)
	}
	t.stats.compactions.Add(1)
	i.Tables, i.Took = len(result), t.elapsed()-began
	notifyListener(t.o.Logger, t.o.Events.Compacted, i)
	wake(t.flushSignal)
	return nil
}

// installCompaction replaces what is gone of runs by the tables that a compaction made of it, and of
// which it left something out. With errInputsChanged one of the runs is not in the tree any more
// as it was.
func (t *Tree) installCompaction(runs []*run, result []*tableFile, gone *dropPlan, purged staleTokens) error {
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	if !t.areRunsCurrent(runs...) {
		return errInputsChanged
	}
	return t.editAndInvalidateCache(purged, func() error {
		return t.commitEditLocked(gone.edit, func(v *version) {
			for _, f := range gone.removed {
				f.obsolete.Store(true)
			}
			files := slices.Clone(result)
			for _, r := range runs {
				files = append(files, r.files...)
			}
			v.replaceRuns(runs, slices.DeleteFunc(files, func(f *tableFile) bool { return f.obsolete.Load() }))
		})
	})
}

// errInputsChanged says that a compaction's runs were changed while it ran.
var errInputsChanged = errors.New("lsm: the tables of a compaction have changed")

// tableHorizons gives those of the tables of runs.
func (t *Tree) tableHorizons(runs []*run) (all []vclock.Dot) {
	if t.o.Horizon == nil {
		return nil
	}
	for _, r := range runs {
		for _, f := range r.files {
			all = append(all, t.tableHorizon(&f.Table))
		}
	}
	return all
}

// mergeInto writes what is left of the merged records, and notes those that it has purged
// or stripped. With keep all stay as they are.
func (t *Tree) mergeInto(out *runWriter, m *merger, j *compactionJob, keepAll bool, changed *staleTokens, p *compactionPacer) error {
	expiredBefore := t.expiredBefore()
	for n := 1; m.Next(); n++ {
		if t.stopped.Load() {
			return ErrClosed
		}
		if n%yieldRecords == 0 {
			p.yield()
		}
		p.noteRead(m.bytes)
		r := m.Record()
		purged := !keepAll && t.canPurge(r, j.runs, false)
		stripped := !keepAll && !purged && t.stripExpiredValue(r, expiredBefore)
		if (purged && defences.ForgetPurged) || stripped {
			lo, hi := t.sliceBounds(r.Token)
			changed.add(r.Token, lo, hi)
		}
		if purged {
			t.stats.purged.Add(1)
		} else if err := out.add(r); err != nil {
			return err
		} else if a := &out.current.firstUnpurged; a.dot.IsZero() && t.awaitsHorizon(r) {
			*a = unpurgedRecord{r.Token, r.Max}
		}
	}
	return m.Err()
}

// A large merge is done in pieces. Each is a compaction of its own, of a range of tokens. It notes
// that range as dropped from the tables that reach beyond it, and adds its result to a run of the
// level that the merge is for. Then the picker decides anew.
//
// Nothing is remembered between pieces. The next one begins at the oldest table of its runs, which
// is where the last one ended, also after a restart. So a bottom is merged round and round.

// chunkBytes is what a piece reads, about. No merge reads much more than twice that.
const chunkBytes = 512 << 20

// needsChunking reports whether a merge of so many bytes is too large to be done at once.
func (t *Tree) needsChunking(bytes uint64) bool { return bytes > 2*t.o.chunkBytes }

// narrowToChunkLocked narrows a job to its next piece. The result goes to the largest run that can take it,
// else to a new one.
func (t *Tree) narrowToChunkLocked(j *compactionJob) {
	start := j.oldestToken()
	targets := slices.DeleteFunc(slices.Clone(j.v.slices[j.slice]), func(r *run) bool {
		// An upper run takes only what it lacks. Merging it too would be levelling.
		return r.level != j.level || t.mu.busy[r] || (!slices.Contains(j.runs, r) && r.findTable(start) != nil)
	})
	slices.SortStableFunc(targets, func(a, b *run) int { return cmp.Compare(b.bytes, a.bytes) })
	inputs := j.runs
	for _, target := range targets {
		j.runs = inputs
		if !slices.Contains(inputs, target) {
			j.runs = append(slices.Clip(inputs), target)
		}
		j.span = t.chunkContaining(j, start, target)
		if !t.needsChunking(j.inputBytes()) {
			j.targetRun = target.files[0].Run
			return
		}
	}
	j.runs = inputs
	j.span = t.chunkContaining(j, start, &run{})
}

// oldestToken is the first token that is left of the oldest table of a job.
func (j *compactionJob) oldestToken() uint64 {
	oldest := j.runs[0].files[0]
	for _, r := range j.runs {
		for _, f := range r.files {
			if f.ID < oldest.ID {
				oldest = f
			}
		}
	}
	if left := oldest.remainingSpans(j.v.dropped[oldest.ID]); len(left) > 0 {
		return left[0].Lo
	}
	return oldest.MinToken
}

// chunkContaining gives the tokens of a piece that has start in it. It divides no table of target, and leaves
// no small rest before it or at the end of the slice.
func (t *Tree) chunkContaining(j *compactionJob, start uint64, target *run) base.Span {
	whole := t.sliceSpan(j.slice)
	size := t.o.chunkBytes
	lo := whole.Lo
	if f := target.findTable(start); f != nil {
		start = f.MinToken
	}
	if before := target.tablesBetween(lo, start); len(before) > 0 {
		if n := len(before); before[n-1].MaxToken < start {
			lo = before[n-1].MaxToken + 1
		} else if n > 1 {
			lo = before[n-2].MaxToken + 1
		}
	}
	if lo < start && j.bytesIn(base.Span{Lo: lo, Hi: start - 1}) > size/2 {
		lo = start
	}
	hi := start
	for last := whole.Hi; hi < last; {
		if mid := hi + (last-hi)/2; j.bytesIn(base.Span{Lo: lo, Hi: mid}) < size {
			hi = mid + 1
		} else {
			last = mid
		}
	}
	if f := target.findTable(hi); f != nil {
		hi = f.MaxToken
	}
	if hi < whole.Hi && j.bytesIn(base.Span{Lo: hi + 1, Hi: whole.Hi}) < size/4 {
		hi = whole.Hi
	}
	return base.Span{Lo: lo, Hi: hi}
}

// sliceSpan gives the tokens of a slice.
func (t *Tree) sliceSpan(slice int) base.Span {
	lo := uint64(slice) << t.sliceShift
	return base.Span{Lo: lo, Hi: lo | (1<<t.sliceShift - 1)}
}

// bytesIn estimates what the runs of a job hold of some tokens.
func (j *compactionJob) bytesIn(span base.Span) uint64 { return j.v.bytesIn(j.runs, span) }

// A manualCompaction is a call of Compact. Its fields are guarded by Tree.mu until ready is
// closed.
type manualCompaction struct {
	ctx     context.Context
	todo    []int // slices that are still to be merged
	running int   // compactions for it
	err     error
	ready   chan struct{} // closed when todo is empty and nothing is running
}

func (m *manualCompaction) failLocked(err error) {
	if err != nil && m.err == nil {
		m.err = err
		m.todo = nil
	}
}

// Compact flushes, and merges everything into one run for each slice. What readers see
// depends on the records alone, and not on when they came; so do the bytes of the tables,
// as long as no horizon let something be purged before the rest came. It is for tests and
// benchmarks.
func (t *Tree) Compact(ctx context.Context) error {
	if err := t.Flush(); err != nil {
		return err
	}
	m := &manualCompaction{ctx: ctx, ready: make(chan struct{})}
	for s := range 1 << (64 - t.sliceShift) {
		m.todo = append(m.todo, s)
	}
	t.mu.Lock()
	closed := t.mu.closed
	if !closed {
		t.mu.manualCompactions = append(t.mu.manualCompactions, m)
	}
	t.mu.Unlock()
	if closed {
		return ErrClosed
	}
	wake(t.compactSignal)
	select {
	case <-m.ready:
		return m.err
	case <-ctx.Done():
		return ctx.Err()
	case <-t.stopping:
		return ErrClosed
	}
}

// nextManualJobLocked gives the next compaction that Compact asked for. A slice waits
// until nothing in it is busy, and on a nearly full volume for other bottoms: see mustDeferBottomLocked.
func (t *Tree) nextManualJobLocked(v *version) *compactionJob {
	if t.space.refusingPuts.Load() && t.mu.bottoms > 0 {
		return nil
	}
	for _, m := range t.mu.manualCompactions {
		for i := 0; i < len(m.todo); i++ {
			s := m.todo[i]
			runs := v.slices[s]
			if slices.ContainsFunc(runs, func(r *run) bool { return t.mu.busy[r] }) {
				continue
			}
			m.todo = slices.Delete(m.todo, i, i+1)
			if v.isFullyCompacted(runs) {
				i--
				continue
			}
			m.running++
			return &compactionJob{slice: s, runs: runs, level: compaction.Bottom, manual: m}
		}
	}
	return nil
}

// isFullyCompacted reports whether a merge of the runs would give what is there.
func (v *version) isFullyCompacted(runs []*run) bool {
	if len(runs) == 0 {
		return true
	}
	return len(runs) == 1 && runs[0].level == compaction.Bottom && !slices.ContainsFunc(runs[0].files, func(f *tableFile) bool {
		return f.Tombstones+f.Expiring > 0 || len(v.dropped[f.ID]) > 0
	})
}

// awaitsManualCompactionLocked reports whether Compact waits for a slice.
func (t *Tree) awaitsManualCompactionLocked(slice int) bool {
	return slices.ContainsFunc(t.mu.manualCompactions, func(m *manualCompaction) bool { return slices.Contains(m.todo, slice) })
}

// completeManualCompactions ends the calls of Compact that are done, or cannot be.
func (t *Tree) completeManualCompactions() {
	failure := t.failure()
	if failure == nil && t.stopped.Load() {
		failure = ErrClosed
	}
	t.mu.Lock()
	var done []*manualCompaction
	t.mu.manualCompactions = slices.DeleteFunc(t.mu.manualCompactions, func(m *manualCompaction) bool {
		m.failLocked(m.ctx.Err())
		m.failLocked(failure)
		if len(m.todo) > 0 || m.running > 0 {
			return false
		}
		done = append(done, m)
		return true
	})
	t.mu.Unlock()
	for _, m := range done {
		close(m.ready)
	}
}
