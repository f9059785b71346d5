package lsm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/table"
)

// A damaged table is quarantined in three steps: find its bad blocks, copy the other records to a new table, and replace
// it by the copy in one manifest edit, which also marks the tokens of the bad blocks as damaged. A table above the bottom
// level spans a whole slice, all of which would otherwise have to be recovered.
//
// Only the last step holds t.editLock, so flushes go on. Until then the table stays in the version, and keeps
// compactions from purging the tombstones of its keys. Any failure, including a crash, leaves it there.

const (
	// maxCopyAttempts limits how often a copy starts again at once because the table has changed.
	maxCopyAttempts = 3
	// maxCorruptSpans is the number of a table's corrupt spans beyond which the tokens between them count as damaged
	// too, because every read searches the damaged ranges.
	maxCorruptSpans = 64
)

// QuarantineCorruptTables quarantines the tables in which reads have found corruption, and waits for the result. The
// tree also does this by itself.
func (t *Tree) QuarantineCorruptTables() error {
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	return t.quarantineCorruptTables()
}

// quarantineCorruptTables quarantines the tables marked corrupt, and returns the first error. The next call retries
// the tables that have failed.
func (t *Tree) quarantineCorruptTables() (first error) {
	var lost []Range
	t.quarantineLock <- struct{}{}
	t.mu.Lock()
	suspects := t.mu.corrupt
	t.mu.corrupt = nil
	t.mu.Unlock()
	for _, f := range suspects {
		ranges, err := quarantineTableLocked(t, f, nil)
		lost = append(lost, ranges...)
		if err == nil {
			continue
		}
		first = cmp.Or(first, err)
		t.mu.Lock()
		t.mu.corrupt = append(t.mu.corrupt, f)
		t.mu.Unlock()
	}
	<-t.quarantineLock
	notifyOfDamage(t, lost)
	return first
}

// quarantineUnreadableTable quarantines f, unless it cannot read tokens outside of expendable.
func quarantineUnreadableTable(t *Tree, f *tableFile, expendable base.Spans) error {
	t.quarantineLock <- struct{}{}
	lost, err := quarantineTableLocked(t, f, expendable)
	<-t.quarantineLock
	notifyOfDamage(t, lost)
	return err
}

func notifyOfDamage(t *Tree, lost []Range) {
	if t.o.OnDamage == nil {
		return
	}
	for _, r := range lost {
		t.o.OnDamage(r)
	}
}

// quarantineTableLocked replaces f by a copy of its intact blocks, and returns the ranges that are lost. Blocks that
// cannot be read are given up only within expendable. The caller holds t.quarantineLock.
func quarantineTableLocked(t *Tree, f *tableFile, expendable base.Spans) (lost []Range, err error) {
	if !f.pinIfLive() {
		return nil, nil // A compaction has already read and replaced the table.
	}
	defer t.unpin(f)
	for range maxCopyAttempts {
		lost, err = replaceByIntactBlocks(t, f, expendable)
		if !errors.Is(err, errInputsChanged) {
			break
		}
	}
	if errors.Is(err, base.ErrDirSync) {
		err = t.fail(err)
	}
	if err != nil {
		return nil, fmt.Errorf("lsm: setting %s aside: %w", f.name(), err)
	}
	return lost, nil
}

// pinIfLive pins f, unless it has left the tree or has moved to the cold directory.
func (f *tableFile) pinIfLive() bool {
	live := f.t.pinTable(f.ID)
	if live != nil && live != f {
		f.t.unpin(live)
	}
	return live == f
}

// replaceByIntactBlocks makes one attempt of quarantineTableLocked.
func replaceByIntactBlocks(t *Tree, f *tableFile, expendable base.Spans) ([]Range, error) {
	r := t.runOf(f)
	if r == nil {
		return nil, nil
	}
	damage, err := f.findDamage()
	if err != nil {
		return nil, err
	}
	if len(damage.Unreadable.Without(expendable...)) > 0 && defences.IntactBlocksKeepUnread.On() {
		return nil, damage.ReadErr
	}
	dropped := t.manifest.State().Dropped[f.ID]
	intact := f.remainingSpans(dropped).Without(damage.Corrupt...).Without(damage.Unreadable...)
	out := runWriter{
		t: t, level: r.level, bytes: r.bytes, slice: int(f.Slice), run: f.Run,
		cold: f.Cold && !t.cold.writeFailed.Load(),
	}
	if err := out.copySpans(f, intact); err != nil {
		return nil, out.abandon(err)
	}
	bad := damage.Corrupt
	if len(bad) > maxCorruptSpans {
		bad = base.Spans{{Lo: bad[0].Lo, Hi: bad[len(bad)-1].Hi}}
	}
	sound := base.Spans{f.span()}.Without(bad...).Without(damage.Unreadable...)
	e := manifest.Edit{Remove: []uint64{f.ID}, Damage: f.lostRanges(dropped.With(sound...))}
	if err := installIntactBlocks(t, f, dropped, out.tables, e); err != nil {
		return nil, out.abandon(err)
	}
	t.stats.quarantined.Add(1)
	wake(t.compactSignal) // Compactions have avoided the table.
	var lost []Range
	for _, d := range e.Damage {
		lost = append(lost, damagedRange(d))
		t.o.Logger.Error("lsm: a damaged table was set aside", "range", damagedRange(d).String())
	}
	if lost == nil {
		t.o.Logger.Warn("lsm: a damaged table was rewritten, and no record was lost", "file", f.name())
	}
	return lost, nil
}

// installIntactBlocks adds the copies of f to edit e, and commits it. It returns errInputsChanged unless f is live, and
// has the dropped spans that it had when it was copied.
func installIntactBlocks(t *Tree, f *tableFile, dropped base.Spans, copies []*tableFile, e manifest.Edit) error {
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	r := t.runOf(f)
	if r == nil {
		return errInputsChanged
	}
	// A compaction that has taken over a part of f may have purged its values along with their tombstones.
	if !slices.Equal(dropped, t.manifest.State().Dropped[f.ID]) && defences.IntactBlocksCopyCurrent.On() {
		return errInputsChanged
	}
	for _, g := range copies {
		g.walCopiesUntil = f.walCopiesUntil
		e.Add = append(e.Add, g.Table)
	}
	return t.editAndInvalidateCache(cacheInvalidationSet{spans: base.Spans{f.span()}}, func() error {
		return t.commitEditLocked(e, func(v *version) {
			f.quarantined.Store(true)
			v.replaceTable(r, f, slices.Clone(copies)...)
		})
	})
}

// findDamage returns the tokens of f's bad blocks, which are all of its tokens if the blocks cannot be located. The
// caller has pinned f.
func (f *tableFile) findDamage() (table.Damage, error) {
	var d table.Damage
	err := f.readWithoutFilter(func(r *table.Reader) (err error) {
		d, err = r.FindDamage(func() error { return checkStopped(f.t) })
		return err
	})
	if away := f.t.files.pathError(); away != nil {
		// The table's name may have led to a file of another tree.
		return table.Damage{}, newDiskFaultError(away)
	}
	if err == nil && d.ReadErr != nil {
		if failed := f.noteReadError(d.ReadErr); errors.Is(failed, errColdGone) {
			return table.Damage{}, failed
		}
	}
	switch err = f.noteReadError(err); {
	case errors.Is(err, errColdGone):
		return table.Damage{}, err
	case errors.Is(err, ErrCorrupt):
		return table.Damage{Corrupt: base.Spans{f.span()}}, nil
	case errors.Is(err, base.ErrUnreadable):
		return table.Damage{Unreadable: base.Spans{f.span()}, ReadErr: err}, nil
	}
	return d, err
}

func checkStopped(t *Tree) error {
	if t.stopped.Load() {
		return ErrClosed
	}
	return nil
}

// readWithoutFilter calls read with a reader that has f's index. It prefers the metadata in memory, which is intact even
// if that on disk no longer is.
func (f *tableFile) readWithoutFilter(read func(*table.Reader) error) error {
	// Open the file again, because a descriptor stays invalid after its volume has been mounted again.
	file, err := f.t.o.FS.Open(f.name())
	if err != nil {
		return tableOpenError(err)
	}
	defer file.Close()
	top := f.topIndex.Load()
	if top == nil {
		top, err = table.ReadTopIndex(file, f.Meta, nil)
		if err != nil {
			return err
		}
	}
	in := f.t.metadata.rcu.enter(0)
	cached := loadAndPin(&f.index)
	leaveRCU(in)
	if cached != nil {
		defer f.t.releaseResources(cached)
		return read(new(top.Reader(file, cached.index)))
	}
	index, err := top.ReadIndex(file)
	if err != nil {
		return err
	}
	defer index.Free()
	return read(new(top.Reader(file, index)))
}

// copySpans writes and syncs all records that f has in the spans, including tombstones.
func (o *runWriter) copySpans(f *tableFile, spans base.Spans) error {
	if len(spans) == 0 {
		return nil
	}
	if !o.cold {
		size := int64(f.Bytes)
		if err := makeRoomForCopy(o.t, size); err != nil {
			return err
		}
		o.t.space.claimed.Add(size)
		defer o.t.space.claimed.Add(-size)
	}
	err := f.readWithoutFilter(func(r *table.Reader) error {
		for _, span := range spans {
			if err := o.copyRecords(r.Iter(span.Lo, span.Hi)); err != nil {
				return err
			}
		}
		return nil
	})
	switch {
	case errors.Is(err, ErrCorrupt):
		return errInputsChanged // The damage has spread since it was located.
	case errors.Is(err, base.ErrUnreadable):
		return f.noteReadError(err)
	case errors.Is(err, fs.ErrNotExist) && !errors.Is(err, base.ErrUnwritable):
		return errInputsChanged // The next attempt finds out whether the table or its volume is gone.
	case err != nil:
		return err
	}
	_, err = o.finish()
	return err
}

// copyRecords writes the records of it, and closes it.
func (o *runWriter) copyRecords(it *table.Iter) error {
	defer it.Close()
	for it.Next() {
		if err := checkStopped(o.t); err != nil {
			return err
		}
		if err := o.add(it.Record()); err != nil {
			return err
		}
	}
	return it.Err()
}

// makeRoomForCopy checks that n bytes fit, so that a hopeless copy does not take the log's space. The copy may use the
// room of compactions, which cannot get past the table anyway.
func makeRoomForCopy(t *Tree, n int64) error {
	if available := t.space.freeBytesWithHeadroom(); available < n {
		return fmt.Errorf("%w: its intact blocks may take %d bytes, and %d are available", ErrNoSpace, n, available)
	}
	if t.spaceForCompaction() < n {
		t.space.releaseHeadroom()
	}
	return nil
}
