package lsm

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
)

// A copy of the directory lacks the tables that were written later, and has only the start of those that were being
// written. The tree copies them from its open descriptors. The callers of these functions hold t.editLock.

// isTableIncomplete reports whether a table's file in the main directory is known to be missing or too short.
func isTableIncomplete(t *Tree, m *manifest.Table) bool {
	if m.Cold {
		return false
	}
	file, err := t.o.FS.Open(t.tableName(m))
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer file.Close()
	return isShorterThan(file, m.Bytes)
}

func isShorterThan(file vfs.File, bytes uint64) bool {
	size, err := file.Size()
	return err == nil && uint64(size) < bytes
}

// forEachIncompleteTable calls visit for each live table that the directory lacks. The original is nil unless the tree
// has the complete file open.
func forEachIncompleteTable(t *Tree, visit func(f *tableFile, original vfs.File)) {
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	for f := range v.tables() {
		if !isTableIncomplete(t, &f.Table) {
			continue
		}
		in := t.metadata.rcu.enter(0)
		open := loadAndPin(&f.file)
		leaveRCU(in)
		if open == nil {
			visit(f, nil)
			continue
		}
		if isShorterThan(open.file, f.Bytes) {
			visit(f, nil)
		} else {
			visit(f, open.file)
		}
		t.releaseResources(open)
	}
}

// countIrrecoverableTables returns the number of tables that the directory lacks and that restoreTables cannot write.
func countIrrecoverableTables(t *Tree) (n int) {
	forEachIncompleteTable(t, func(_ *tableFile, original vfs.File) {
		if original == nil {
			n++
		}
	})
	return n
}

// hasSpaceToRestoreTables reports whether restoreTables would leave enough space for a flush.
func hasSpaceToRestoreTables(t *Tree) bool {
	needed := diskBytesForFlush(t.largestMemtableSize())
	forEachIncompleteTable(t, func(f *tableFile, original vfs.File) {
		if original != nil {
			needed += int64(f.Bytes)
		}
	})
	return needed <= t.freeBytes()
}

// restoreTables durably writes the tables that the directory lacks. It leaves those that are not open to the next read,
// which reports them as damaged.
func restoreTables(t *Tree) (err error) {
	forEachIncompleteTable(t, func(f *tableFile, original vfs.File) {
		if err == nil && original != nil {
			err = restoreTable(f, original)
		}
	})
	return err
}

// restoreTable copies the original to f's name. The copy begins under an unused table number, so that Open removes it
// after a crash.
func restoreTable(f *tableFile, original vfs.File) error {
	t := f.t
	temporary := path.Join(t.dir, base.TableName(t.allocFileNumber()))
	to, err := newGuardedFS(t).Create(temporary)
	if err != nil {
		return err
	}
	size := int64(f.Bytes)
	_, err = io.CopyN(io.NewOffsetWriter(to, 0), io.NewSectionReader(original, 0, size), size)
	if err == nil {
		err = to.Sync()
	}
	err = errors.Join(err, to.Close())
	if err == nil {
		// The audit forbids replacing a live table.
		err = t.unauditedFS().Rename(temporary, f.name())
	}
	if err != nil {
		t.removeOrRetryLater(temporary)
		return err
	}
	if err := t.o.FS.SyncDir(t.dir); err != nil {
		return t.fail(fmt.Errorf("%w: %w", errDirSync, err))
	}
	return nil
}

// checkNewTables returns a temporary error if one of the tables was begun in a directory that has since been replaced.
func checkNewTables(t *Tree, tables []manifest.Table) error {
	for i := range tables {
		if m := &tables[i]; m.ID < t.files.checkTablesBelow && isTableIncomplete(t, m) {
			return base.Unwritable(fmt.Errorf("lsm: the directory was replaced while %s was written", t.tableName(m)))
		}
	}
	return nil
}
