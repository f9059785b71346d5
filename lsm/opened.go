package lsm

import (
	"errors"
	"fmt"
	"sync/atomic"

	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// An opened table can be read until it is released. It has pins of the file, and of the index if
// that is in memory.
type opened struct {
	table.Reader
	file, index *part
}

func (o *opened) release() error {
	_ = o.index.release() // only a file can fail
	return o.file.release()
}

// open opens the table. It loads the outline, and filter and index as far as they fit.
func (f *tableFile) open() (opened, error) { return f.openIn(int(f.ID % readSlots)) }

// openIn is open for a reader that has a slot.
func (f *tableFile) openIn(slot int) (o opened, err error) {
	grace := &f.t.metadata.grace
	in := grace.enter(slot)
	o.file, o.index = pinned(&f.file), pinned(&f.index)
	leave(in)
	if o.file == nil {
		o.file, err = f.openFile(slot)
	} else if !o.file.used.Load() {
		o.file.used.Store(true)
	}
	if err == nil && f.lacks() {
		err = f.load(o.file.file)
		if o.index == nil {
			in = grace.enter(slot)
			o.index = pinned(&f.index)
			leave(in)
		}
	}
	if err != nil {
		return opened{}, errors.Join(f.hurt(err), o.release())
	}
	var index *table.Index
	if o.index != nil {
		index = o.index.index
	}
	o.Reader = f.outline.Load().Reader(o.file.file, index)
	return o, nil
}

// openFile gives the table a descriptor, with a pin.
func (f *tableFile) openFile(slot int) (*part, error) {
	for {
		file, err := f.t.o.FS.Open(f.name())
		if err != nil {
			return nil, fmt.Errorf("lsm: opening a table: %w", err)
		}
		if p := f.adopt(file, 1); p != nil {
			return p, nil
		}
		if err := file.Close(); err != nil { // somebody else was faster
			return nil, err
		}
		in := f.t.metadata.grace.enter(slot)
		p := pinned(&f.file)
		leave(in)
		if p != nil {
			return p, nil
		}
	}
}

// adopt makes file the table's descriptor, with a number of pins, unless there is one:
// then it gives nil.
func (f *tableFile) adopt(file vfs.File, pins int64) *part {
	p := &part{file: file, rank: fileRank}
	f.handles.Add(1)
	if !f.keep(&f.file, p, pins) {
		f.handles.Add(-1)
		return nil
	}
	f.t.metadata.opens.Add(1)
	return p
}

// keep puts a part into its slot, unless that is taken.
func (f *tableFile) keep(slot *atomic.Pointer[part], p *part, pins int64) bool {
	p.f, p.slot = f, slot
	p.pins.Store(1 + pins)
	free, ok := f.t.metadata.add(p)
	f.t.releaseAll(free...)
	return ok
}

func (f *tableFile) filterRank() rank {
	if f.Level == compaction.Bottom {
		return bottomRank
	}
	return rank(f.Level)
}

// lackedShares is how much of the filter is to be loaded now; 0 is none.
func (f *tableFile) lackedShares(o *table.Outline) int {
	if f.filter.Load() != nil {
		return 0
	}
	return f.t.metadata.filterShares(f.filterRank(), o)
}

func (f *tableFile) lacksIndex(o *table.Outline) bool {
	return f.index.Load() == nil && f.t.metadata.fits(indexRank, o.IndexBytes())
}

// lacks reports whether the outline is not in memory, or a part for which there is room.
func (f *tableFile) lacks() bool {
	o := f.outline.Load()
	return o == nil || f.lackedShares(o) > 0 || f.lacksIndex(o)
}

// leftOut is the size of the table's filter and index, as far as they are not in memory. A part that would fit
// counts too, since it may only fit in the place of another.
func (f *tableFile) leftOut() (bytes int64) {
	o := f.outline.Load()
	if o == nil {
		return 0
	}
	shares := 0
	if p := f.filter.Load(); p != nil {
		shares = p.shares
	}
	bytes = o.FilterBytes(table.WholeFilter) - o.FilterBytes(shares)
	if f.index.Load() == nil {
		bytes += o.IndexBytes()
	}
	return bytes
}

// load reads what the table lacks. Nobody waits for another's read: whoever finds no outline reads
// it, and goes on without filter and index while another caller loads those.
func (f *tableFile) load(file vfs.File) error {
	defer f.t.rebalance()
	if m := &f.t.metadata; f.outline.Load() == nil {
		o, err := table.ReadOutline(file, f.Meta, &m.shared)
		if err != nil {
			return err
		}
		f.t.releaseAll(m.addOutline(f, o)...)
	}
	if f.loading.Swap(true) {
		return nil
	}
	defer f.loading.Store(false)
	o := f.outline.Load()
	if shares := f.lackedShares(o); shares > 0 {
		filter, err := o.ReadFilter(file, shares)
		if err != nil {
			return err
		}
		f.keep(&f.filter, &part{filter: filter, rank: f.filterRank(), shares: shares, bytes: o.FilterBytes(shares)}, 0)
	}
	if f.lacksIndex(o) {
		index, err := o.ReadIndex(file)
		if err != nil {
			return err
		}
		f.keep(&f.index, &part{index: index, rank: indexRank, bytes: o.IndexBytes()}, 0)
	}
	return nil
}

// releaseAll gives up pins where nobody can be told of a failure.
func (t *Tree) releaseAll(all ...*part) {
	for _, p := range all {
		if err := p.release(); err != nil {
			t.o.Logger.Warn("lsm: a table stays open", "error", err)
		}
	}
}

// admits reports, from memory, whether the table may hold a record of the token.
// The caller is in the grace.
func (f *tableFile) admits(token uint64) bool {
	if !f.covers(token) {
		return false
	}
	p := f.filter.Load()
	return p == nil || worst.Filters || p.filter.MayContain(token)
}

// mayHold is admits for a caller that is not in the grace.
func (f *tableFile) mayHold(slot int, token uint64) bool {
	in := f.t.metadata.grace.enter(slot)
	defer leave(in)
	return f.admits(token)
}

// discarded is more than there can be handles.
const discarded = 1 << 32

// discard closes and disposes of a table that no version references. If an eviction
// still has the file open, the last closer disposes of it, because Windows cannot
// remove open files.
func (f *tableFile) discard() error {
	var err error
	for _, p := range f.t.metadata.forget(f) {
		err = errors.Join(err, p.release())
	}
	f.t.rebalance()
	if f.handles.Add(-discarded) == -discarded {
		err = errors.Join(err, f.dispose())
	}
	return err
}

// dispose deletes an obsolete file, or puts a damaged one aside. Nobody has it open.
func (f *tableFile) dispose() error {
	switch {
	case f.aside.Load():
		f.t.putAside(f.name())
	case f.obsolete.Load():
		err := f.t.o.FS.Remove(f.name())
		if err == nil || !f.Cold {
			return err
		}
		f.t.o.Logger.Warn("lsm: an old table stays in the cold directory until the next open", "error", err)
	}
	return nil
}
