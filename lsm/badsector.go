package lsm

import (
	"context"
	"errors"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/table"
)

var errUnsteadyReads = errors.New("lsm: different blocks fail from one read to the next")

// replaceByReadableBlocks replaces f by a copy of its readable blocks, and quarantines its file. Only the tokens of
// the other blocks become damaged. readErr is the error of the latest reread. After a failure, f stays in the tree.
func (f *tableFile) replaceByReadableBlocks(readErr error) error {
	t := f.t
	r := t.runOf(f)
	live := t.pinTable(f.ID)
	if live != nil {
		defer t.unpin(live)
	}
	if r == nil || live != f {
		return errInputsChanged
	}
	if f.topIndex.Load() == nil {
		return readErr // The blocks cannot be found without the index.
	}
	out := runWriter{t: t, level: f.Level, cold: f.Cold, bytes: r.bytes, slice: int(f.Slice), run: f.Run}
	lost, err := f.copyReadableBlocks(&out)
	if err != nil {
		return out.abandon(err)
	}
	copies, err := out.finish()
	if err != nil {
		return out.abandon(err)
	}
	for _, g := range copies {
		g.walCopiesUntil = f.walCopiesUntil
	}
	var damaged []Range
	err = errInputsChanged
	t.editLock <- struct{}{}
	if t.areRunsCurrent(r) {
		damaged, err = f.quarantineLocked(r, lost, copies...)
	}
	<-t.editLock
	if err != nil {
		return out.abandon(err)
	}
	t.o.Logger.Error("lsm: a table with a bad sector was replaced by its readable blocks; "+
		"writes in the lost ranges survive only if another replica has them",
		"kept", f.name()+base.DamagedSuffix, "lost_ranges", len(damaged), "error", readErr)
	reportDamage(t, damaged)
	return nil
}

// copyReadableBlocks writes the records of f's readable blocks to out, and returns the token ranges of the others.
// It reads f twice, because only a bad sector fails in the same place each time.
func (f *tableFile) copyReadableBlocks(out *runWriter) (base.Spans, error) {
	t := f.t
	// The reader does not come from f.open, which fails if the bad sector is in the filter.
	file, err := t.o.FS.Open(f.name())
	if err != nil {
		return nil, tableOpenError(err)
	}
	defer file.Close()
	var index *table.Index
	in := t.metadata.rcu.enter(0)
	cached := loadAndPin(&f.index)
	leaveRCU(in)
	if cached != nil {
		defer t.releaseResources(cached)
		index = cached.index
	}
	reader := f.topIndex.Load().Reader(file, index)
	lostBefore, err := reader.Salvage(func(*Record) error { return t.checkInterrupted(context.Background()) })
	if err != nil {
		return nil, err
	}
	dropped := t.manifest.State().Dropped[f.ID]
	lost, err := reader.Salvage(func(r *Record) error {
		if err := t.checkInterrupted(context.Background()); err != nil || dropped.Contains(r.Token) {
			return err
		}
		return out.add(r)
	})
	if err == nil && !slices.Equal(lost, lostBefore) {
		return nil, errUnsteadyReads
	}
	return lost, err
}
