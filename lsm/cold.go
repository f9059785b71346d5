package lsm

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
)

// The cold tier is a second directory, on a volume that is larger and slower. The
// tables of a slice's bottom run move there one by one when nothing in them is
// newer than ColdAfter:
//
//	copy, verify, sync the copy and its directory -> edit the manifest -> delete
//
// A table is read in its old place until the edit and in its new one after it, and
// at each instant the manifest names one that is whole. What a crash leaves in the
// other place is deleted by the next Open. Compactions write to the first directory;
// what they make of cold tables grows old there again. With ColdBottom they do not: see tier.

// coldCheckInterval is how often the tree looks for tables that have grown old. What found
// no space is tried again then.
const coldCheckInterval = time.Minute

// coldDir is where the cold tables of a directory are: below Options.ColdDir, under
// the directory's id, so that several trees can share it and none takes the tables of
// another for leftovers.
func coldDir(home string, directory [16]byte) string {
	return path.Join(home, hex.EncodeToString(directory[:]))
}

// moveColdTables moves all tables that are old enough. After an error those that are
// left are tried again by the next call; the tree goes on in any case.
func (t *Tree) moveColdTables() error {
	if t.o.ColdDir == "" {
		return nil
	}
	t.coldMoveLock <- struct{}{}
	defer func() { <-t.coldMoveLock }()
	for {
		if err := t.checkWritable(); err != nil {
			return err
		}
		r, f := t.pickTableToMove()
		if f == nil {
			return nil
		}
		err := t.moveTableToCold(r, f)
		t.mu.Lock()
		delete(t.mu.busy, r)
		t.mu.Unlock()
		wake(t.compactSignal) // one may have waited for the run
		if err != nil && !errors.Is(err, errInputsChanged) {
			return fmt.Errorf("lsm: moving %s to the cold directory: %w", f.name(), err)
		}
	}
}

// pickTableToMove chooses a table of a bottom run that no compaction reads, and keeps
// compactions away from it.
func (t *Tree) pickTableToMove() (*run, *tableFile) {
	before := t.o.Now().Add(-t.o.ColdAfter).UnixMilli()
	old := func(f *tableFile) bool {
		return !f.Cold && !f.corrupt.Load() && (t.o.ColdBottom || int64(f.MaxDot.Stamp>>stampShift) <= before)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.version.Load()
	if v == nil {
		return nil, nil
	}
	for _, s := range v.slices {
		for _, r := range s {
			if r.level != compaction.Bottom || t.mu.busy[r] {
				continue
			}
			if i := slices.IndexFunc(r.files, old); i >= 0 {
				t.mu.busy[r] = true
				return r, r.files[i]
			}
		}
	}
	return nil, nil
}

// moveTableToCold moves one table of a run.
func (t *Tree) moveTableToCold(r *run, f *tableFile) error {
	cold := &tableFile{t: t, Table: f.Table, strayLimit: f.strayLimit, purged: f.purged, firstUnpurged: f.firstUnpurged}
	cold.Cold = true
	pinned := t.pinTable(f.ID)
	if pinned != f {
		if pinned != nil {
			t.unpin(pinned)
		}
		return errInputsChanged
	}
	defer t.unpin(f)
	if err := t.makeColdDir(); err != nil {
		return err
	}
	err := t.copyTable(context.Background(), f, cold.name())
	if err == nil {
		err = t.o.FS.SyncDir(t.cold)
	}
	if err == nil {
		err = t.installColdCopy(r, f, cold)
	}
	if err != nil && t.failure() == nil {
		if gone := t.o.FS.Remove(cold.name()); gone != nil && !errors.Is(gone, fs.ErrNotExist) {
			t.o.Logger.Warn("lsm: a copy stays in the cold directory until the next open", "error", gone)
		}
	}
	return err
}

// makeColdDir makes the cold directory for its first table. With tables in it it is
// there: where it is not, its volume is not mounted, and what is below the mount
// point is another.
func (t *Tree) makeColdDir() error {
	t.coldCreateLock <- struct{}{}
	defer func() { <-t.coldCreateLock }()
	if t.hasColdTables() {
		_, err := t.o.FS.List(t.cold)
		return err
	}
	if err := vfs.MakeDir(t.o.FS, t.o.ColdDir); err != nil {
		return err
	}
	if err := vfs.MakeDir(t.o.FS, t.cold); err != nil || t.coldLock != nil {
		return err
	}
	return t.lockCold()
}

func (t *Tree) hasColdTables() bool {
	return slices.ContainsFunc(t.manifest.State().Tables, func(m manifest.Table) bool { return m.Cold })
}

// lockCold keeps away another tree of the same identity, a copy of the directory,
// which would take these tables for leftovers.
func (t *Tree) lockCold() (err error) {
	if t.coldLock, err = t.o.FS.Lock(path.Join(t.cold, base.LockName)); err != nil {
		return fmt.Errorf("lsm: locking %s: %w", t.cold, err)
	}
	return nil
}

func (t *Tree) unlockCold() error {
	if t.coldLock == nil {
		return nil
	}
	return t.coldLock.Close()
}

// installColdCopy puts the copy in the place of the table.
func (t *Tree) installColdCopy(r *run, f, cold *tableFile) error {
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	if !t.areRunsCurrent(r) {
		return errInputsChanged
	}
	e := manifest.Edit{Remove: []uint64{f.ID}, Add: []manifest.Table{cold.Table}}
	for _, span := range t.manifest.State().Dropped[f.ID] {
		e.Drop = append(e.Drop, manifest.Part{File: f.ID, Span: span})
	}
	err := t.commitEditLocked(e, func(v *version) {
		f.obsolete.Store(true)
		v.replaceTable(r, f, cold)
	})
	if err == nil {
		t.stats.moved.Add(1)
	}
	return err
}

// listCold finds the files of the cold directory. It fails when tables should be
// there and it is not: a volume that is not mounted is not damage.
func (r *recovery) listCold() error {
	t := r.t
	state := t.manifest.State()
	needed := 0
	for i := range state.Tables {
		if state.Tables[i].Cold {
			needed++
		}
	}
	if t.o.ColdDir == "" {
		if needed > 0 {
			return wording.Errorf("%w: %d tables are in a cold directory, set {Options.ColdDir|--cold-dir} to it", ErrInvalid, needed)
		}
		return nil
	}
	t.cold = coldDir(t.o.ColdDir, state.Directory)
	t.o.Logger.Info("lsm: cold tables have their own subdirectory", "directory", t.cold)
	if len(state.Tables) == 0 {
		t.warnOfOtherColdDirs()
	}
	names, err := t.o.FS.List(t.cold)
	switch {
	case errors.Is(err, fs.ErrNotExist) && needed > 0:
		return fmt.Errorf("%w: %d tables are in the cold directory %s, which does not exist; is its volume mounted?", ErrInvalid, needed, t.cold)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("lsm: listing the cold directory: %w", err)
	}
	for _, name := range names {
		if n, ok := base.ParseTableName(name); ok {
			r.cold = append(r.cold, n)
		}
	}
	slices.Sort(r.cold)
	return t.lockCold()
}

// warnOfOtherColdDirs names the cold tables of other directories, to a tree without tables. It may have
// taken the place of a lost one, whose tables nobody else deletes.
func (t *Tree) warnOfOtherColdDirs() {
	names, _ := t.o.FS.List(t.o.ColdDir) // the first move tells what is wrong with it
	names = slices.DeleteFunc(names, func(name string) bool {
		id, err := hex.DecodeString(name)
		return err != nil || len(id) != len(t.o.Identity) || name == path.Base(t.cold)
	})
	if len(names) > 0 {
		slices.Sort(names)
		t.o.Logger.Warn("lsm: the cold directory has other subdirectories; delete one only if the directory that it belonged to is lost for good",
			"in", t.o.ColdDir, "others", strings.Join(names, " "))
	}
}

// hasTableFile reports whether the file of a live table is in its place.
func (r *recovery) hasTableFile(m *manifest.Table) bool {
	files := r.tables
	if m.Cold {
		files = r.cold
	}
	_, ok := slices.BinarySearch(files, m.ID)
	return ok
}

// With Options.ColdBottom a merge writes its bottom tables to the cold directory, and syncs that,
// before the edit that names them. What a crash leaves there is deleted by the next Open.
//
// No failure to write there ends the tree's writing: the merge is abandoned, and its inputs stay. If
// the volume is there, bottoms go to the first directory for now, since only a merge makes room. If it
// is gone, they are not merged at all. maintenanceLoop finds out when that has passed.

// coldVolumeState is what a tree knows of its cold volume.
type coldVolumeState struct {
	writeFailed atomic.Bool // a table could not be written there
	unreachable atomic.Bool // the directory cannot be read, and has tables
}

// errColdGone says that the cold directory, which has tables, cannot be listed.
var errColdGone = errors.New("lsm: the cold directory cannot be read; is its volume mounted?")

// writesBottomToCold reports whether a bottom that begins now goes to the cold directory.
func (t *Tree) writesBottomToCold() bool {
	return t.o.ColdBottom && !t.coldState.writeFailed.Load() && !t.coldState.unreachable.Load()
}

// pickerConditions are those for the picker, but for Resting and Held.
func (t *Tree) pickerConditions(available int64) compaction.PickOptions {
	if t.writesBottomToCold() {
		return compaction.PickOptions{Cold: true}
	}
	return compaction.PickOptions{Slack: t.pickerSlack(available), NoBottoms: t.coldState.unreachable.Load()}
}

// checkColdDir gives errColdGone, and notes it, if the cold directory cannot be listed.
func (t *Tree) checkColdDir() error {
	_, err := t.o.FS.List(t.cold)
	if err == nil {
		return nil
	}
	if !t.coldState.unreachable.Swap(true) {
		t.o.Logger.Warn("lsm: the cold directory cannot be read; bottoms are not merged until it is back", "error", err)
	}
	return fmt.Errorf("%w %w", errColdGone, err)
}

// handleColdWriteError takes in an error of writing to the cold directory, and gives that of the compaction.
func (t *Tree) handleColdWriteError(err error) error {
	if t.hasColdTables() {
		if gone := t.checkColdDir(); gone != nil {
			return gone
		}
	}
	if !t.coldState.writeFailed.Swap(true) {
		t.o.Logger.Warn("lsm: the cold directory takes no tables; they go to the first directory until it does", "directory", t.cold, "error", err)
	}
	return errInputsChanged // the slice is chosen again
}

// maintainColdTier moves the tables that belong in the cold directory. If none is left behind, merges may
// use that again.
func (t *Tree) maintainColdTier() error {
	if t.coldState.unreachable.Load() && t.hasColdTables() {
		if err := t.checkColdDir(); err != nil {
			return err
		}
	}
	wasGone := t.coldState.unreachable.Swap(false)
	if wasGone {
		wake(t.compactSignal)
	}
	if err := t.moveColdTables(); err != nil {
		return err
	}
	wasRefusing := t.coldState.writeFailed.Swap(false)
	if wasRefusing {
		wake(t.compactSignal)
	}
	return nil
}
