package lsm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/vclock"
)

// maxQuarantined bounds the damaged files that are kept for analysis. Those with the
// lowest numbers go first.
const maxQuarantined = 8

// A Range is what a damaged file that was set aside held, as far as it has not
// been healed: tokens from Lo to Hi, both included. Reads of them give
// ErrCorrupt, unless they find a plain record above MaxDot.
type Range struct {
	File   uint64 // number of the table, or of the first damaged log segment; 0: see Doubt
	Lo, Hi uint64
	MaxDot vclock.Dot // the highest dot that may be lost; the highest there is where nobody knows
}

// unknownDot stands for the max dot of a damaged log.
var unknownDot = vclock.Dot{Stamp: 1<<64 - 1, Actor: 1<<64 - 1}

func (r Range) String() string {
	if r.File == 0 {
		return fmt.Sprintf("tokens %016x to %016x of what was not synced", r.Lo, r.Hi)
	}
	return fmt.Sprintf("tokens %016x to %016x of file %d", r.Lo, r.Hi, r.File)
}

func damagedRange(d manifest.Damage) Range {
	return Range{File: d.File, Lo: d.Lo, Hi: d.Hi, MaxDot: d.MaxDot}
}

func (r Range) manifestPart() manifest.Part {
	return manifest.Part{File: r.File, Span: base.Span{Lo: r.Lo, Hi: r.Hi}}
}

func (r Range) corruptionError() error {
	if r.File == 0 {
		return base.Corrupt("the log", 0, fmt.Sprintf("the last records with tokens from %016x to %016x", r.Lo, r.Hi), "that they may not have been synced")
	}
	return base.Corrupt(fmt.Sprintf("file %d", r.File), 0,
		fmt.Sprintf("the records with tokens from %016x to %016x", r.Lo, r.Hi), "damage; the file was set aside")
}

// Damaged gives the ranges of which records may be lost, in the order of files
// and tokens. They survive a reopening.
func (t *Tree) Damaged() []Range {
	v := t.acquireVersion(0)
	if v == nil {
		return nil
	}
	defer t.releaseVersion(v, 0)
	return slices.Clone(v.damaged)
}

// Healed says that all that was lost of the given ranges has been applied again,
// or is known to be lost for good: they are read again. Each is one that Damaged
// gave, or part of one; what is no longer damaged is ignored. Durable on return.
func (t *Tree) Healed(ranges ...Range) error {
	var e manifest.Edit
	for _, r := range ranges {
		if r.Lo > r.Hi {
			return fmt.Errorf("%w: a range of tokens from %016x to %016x", ErrInvalid, r.Lo, r.Hi)
		}
		e.Heal = append(e.Heal, r.manifestPart())
	}
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	if err := t.checkWritable(); err != nil || len(ranges) == 0 {
		return err
	}
	return t.commitEdit(e, nil)
}

// Doubt says that records with tokens from lo to hi, both included, may be missing
// although no file is damaged: the directory is an older copy of itself. It is as if a
// file with them had been set aside, but for OnDamage. Durable on return. With unsynced
// it is the last of the log that may be missing, since it was acknowledged before it was
// synced; the range's File then is 0, that of other doubts is a number that no file has.
func (t *Tree) Doubt(lo, hi uint64, unsynced bool) error {
	if lo > hi {
		return fmt.Errorf("%w: a range of tokens from %016x to %016x", ErrInvalid, lo, hi)
	}
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	if err := t.checkWritable(); err != nil {
		return err
	}
	part := manifest.Part{Span: base.Span{Lo: lo, Hi: hi}}
	if !unsynced {
		part.File = t.allocFileNumber()
	}
	e := manifest.Edit{Damage: []manifest.Damage{{Part: part, MaxDot: unknownDot}}}
	return t.editAndInvalidateCache(staleTokens{lo: lo, hi: hi}, func() error { return t.commitEdit(e, nil) })
}

// checkWritable says why the tree takes no changes any more, if so.
func (t *Tree) checkWritable() error {
	if t.closing.Load() {
		return ErrClosed
	}
	return t.failure()
}

// rereadDelay is how long a table that could not be read is left alone before it is
// read again, to see whether that lasts: volumes have short outages.
const rereadDelay = 10 * time.Second

// A unreadableTable is to be read again when t.elapsed is due.
type unreadableTable struct {
	f   *tableFile
	due time.Duration
}

// noteReadError takes in an error of reading f. Damage, with Isolate, has f set aside soon. An
// error of the device has it, with Isolate, read again in rereadDelay.
func (f *tableFile) noteReadError(err error) error {
	missing := errors.Is(err, fs.ErrNotExist)
	if missing || errors.Is(err, base.ErrUnreadable) {
		if gone := f.checkColdVolume(); gone != nil {
			return errors.Join(gone, err)
		}
	}
	if missing {
		err = base.Corrupt(f.name(), 0, "a table", "no such file")
	}
	if f.t.quarantineEnabled() {
		switch {
		case errors.Is(err, ErrCorrupt):
			f.markCorrupt(err)
		case errors.Is(err, base.ErrUnreadable):
			f.scheduleReread(err)
		}
	}
	return err
}

// checkColdVolume says that the whole cold directory cannot be read, if f lies there.
func (f *tableFile) checkColdVolume() error {
	if !f.Cold {
		return nil
	}
	return f.t.checkColdDir()
}

// markCorrupt has f set aside.
func (f *tableFile) markCorrupt(err error) {
	if f.corrupt.Swap(true) {
		return
	}
	f.t.o.Logger.Error("lsm: damaged table", "error", err)
	f.t.mu.Lock()
	f.t.mu.corrupt = append(f.t.mu.corrupt, f)
	f.t.mu.Unlock()
	wake(f.t.maintenanceSignal)
}

// scheduleReread has f read again later.
func (f *tableFile) scheduleReread(err error) {
	if f.unreadable.Swap(true) {
		return
	}
	f.t.o.Logger.Warn("lsm: a table cannot be read; it will be read again", "in", rereadDelay, "error", err)
	f.t.mu.Lock()
	f.t.mu.unreadable = append(f.t.mu.unreadable, unreadableTable{f, f.t.elapsed() + rereadDelay})
	f.t.mu.Unlock()
	wake(f.t.maintenanceSignal)
}

// rereadUnreadableTables reads the tables again whose time has come. It gives the wait for the next one,
// 0 if there is none.
func (t *Tree) rereadUnreadableTables() (wait time.Duration) {
	t.mu.Lock()
	sick := t.mu.unreadable
	t.mu.unreadable = nil
	t.mu.Unlock()
	for _, s := range sick {
		if s.due <= t.elapsed() && !s.f.reread() {
			continue
		}
		s.due = max(s.due, t.elapsed()+retryAfter)
		if rest := s.due - t.elapsed(); wait == 0 || rest < wait {
			wait = rest
		}
		t.mu.Lock()
		t.mu.unreadable = append(t.mu.unreadable, s)
		t.mu.Unlock()
	}
	return wait
}

// reread reads all of f. If that fails still f is damaged, unless its whole volume is
// gone: then nothing can be said yet.
func (f *tableFile) reread() bool {
	live := f.t.pinTable(f.ID)
	if live == nil {
		return false // a compaction was faster
	}
	defer f.t.unpin(live)
	if live != f {
		return false // it was moved
	}
	r, err := f.open()
	if err == nil {
		err = errors.Join(r.Verify(func(int) error { return f.t.checkInterrupted(context.Background()) }), r.release())
	}
	switch {
	case !errors.Is(err, base.ErrUnreadable):
		f.unreadable.Store(false)
		f.noteReadError(err)
		return false
	case f.checkColdVolume() != nil:
		return true
	}
	f.markCorrupt(fmt.Errorf("%w: %w", base.Corrupt(f.name(), 0, "a table", "a file that cannot be read"), err))
	return false
}

// quarantineCorruptTables sets the damaged tables aside that were met. After an error those that
// are left are tried again by the next call.
func (t *Tree) quarantineCorruptTables() error {
	var lost []Range
	t.editLock <- struct{}{}
	err := t.quarantineCorruptTablesLocked(&lost)
	<-t.editLock
	for _, r := range lost {
		if t.o.OnDamage != nil {
			t.o.OnDamage(r)
		}
	}
	return err
}

// quarantineCorruptTablesLocked is isolate for a caller that holds t.edits. It stores the newly damaged
// ranges in lost.
func (t *Tree) quarantineCorruptTablesLocked(lost *[]Range) error {
	t.mu.Lock()
	suspects := t.mu.corrupt
	t.mu.corrupt = nil
	t.mu.Unlock()
	for i, f := range suspects {
		r := t.runOf(f)
		if r == nil {
			continue // a compaction was faster, and has read all of it
		}
		e := manifest.Edit{Remove: []uint64{f.ID}, Damage: f.lostRanges(t.manifest.State().Dropped[f.ID])}
		err := t.editAndInvalidateCache(staleTokens{lo: f.MinToken, hi: f.MaxToken}, func() error {
			return t.commitEditLocked(e, func(v *version) {
				f.quarantined.Store(true)
				v.replaceTable(r, f)
			})
		})
		if err != nil {
			t.mu.Lock()
			t.mu.corrupt = append(t.mu.corrupt, suspects[i:]...)
			t.mu.Unlock()
			return fmt.Errorf("lsm: setting %s aside: %w", f.name(), err)
		}
		t.stats.quarantined.Add(1)
		for _, d := range e.Damage {
			*lost = append(*lost, damagedRange(d))
			t.o.Logger.Error("lsm: a damaged table was set aside", "range", damagedRange(d).String())
		}
	}
	return nil
}

// lostRanges is what is lost with the table, of which some was dropped before.
func (f *tableFile) lostRanges(dropped base.Spans) (lost []manifest.Damage) {
	for _, span := range f.remainingSpans(dropped) {
		lost = append(lost, manifest.Damage{Part: manifest.Part{File: f.ID, Span: span}, MaxDot: f.MaxDot})
	}
	return lost
}

// quarantineFile renames a damaged file to a name that nothing looks for, and removes
// the oldest such files beyond maxQuarantined. That is for analysis only, so it need not
// succeed.
func (t *Tree) quarantineFile(name string) {
	if err := t.o.FS.Rename(name, name+base.DamagedSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.o.Logger.Warn("lsm: a damaged file cannot be kept", "file", name, "error", err)
	}
	aside := func(name string) bool { return path.Ext(name) == base.DamagedSuffix }
	names, err := t.o.FS.List(path.Dir(name))
	if err != nil {
		return
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !aside(name) })
	for len(names) > maxQuarantined {
		t.o.FS.Remove(path.Join(path.Dir(name), names[0]))
		names = names[1:]
	}
}

// checkNotLost gives an error when damage may hide something of the token that what was
// found does not settle.
func (v *version) checkNotLost(token uint64, l *lookup) error {
	for i := range v.damaged {
		if d := &v.damaged[i]; d.Lo <= token && token <= d.Hi && !l.supersedesUpTo(d.MaxDot) {
			return d.corruptionError()
		}
	}
	return nil
}

// firstDamagedRange gives the damage with the lowest token from lo to hi, cut to start
// there.
func (v *version) firstDamagedRange(lo, hi uint64) (first Range, found bool) {
	for _, d := range v.damaged {
		if d.Hi < lo || hi < d.Lo {
			continue
		}
		d.Lo = max(d.Lo, lo)
		if !found || d.Lo < first.Lo {
			first = d
			found = true
		}
	}
	return first, found
}

// maintenanceLoop looks after tables beside the compactions: it sets damaged ones aside, reads
// those again that could not be read, and moves old ones to the cold directory.
func (t *Tree) maintenanceLoop() {
	defer t.workers.Done()
	retry := stoppedTimer(func() { wake(t.maintenanceSignal) })
	defer retry.Stop()
	for !t.stopped.Load() {
		if t.failure() == nil {
			if t.o.ColdDir != "" {
				retry.Reset(coldCheckInterval)
			}
			if wait := t.rereadUnreadableTables(); wait > 0 {
				retry.Reset(wait)
			}
			if err := t.quarantineCorruptTables(); err != nil {
				t.o.Logger.Warn("lsm: damage stays for now", "error", err)
				retry.Reset(retryAfter)
			}
			if err := t.maintainColdTier(); err != nil && !errors.Is(err, ErrClosed) {
				t.o.Logger.Warn("lsm: tables stay hot for now", "error", err)
			}
		}
		select {
		case <-t.maintenanceSignal:
		case <-t.stopping:
		}
	}
}

// Isolate switches Options.Isolate on until Close, for a tree whose data has got other replicas.
func (t *Tree) Isolate() { t.isolated.Store(true) }

func (t *Tree) quarantineEnabled() bool { return t.o.Isolate || t.isolated.Load() }
