package restore

import (
	"cmp"
	"errors"
	"io"
	"path"
	"slices"
	"strings"

	"example.com/kvstore/lsm/vfs"
)

// A tableOverlayFS lets an engine read tables from another directory without changing them. Each table is
// represented by an empty file. Reads go to the real table, and all other operations, such as removal after a
// compaction, affect only the empty file.
type tableOverlayFS struct {
	vfs.FS
	tables map[string]string
}

// addEngineFile makes the file at srcPath available as dstPath. For a table, it creates an empty placeholder
// whose reads go to srcPath. It copies the engine's other files, and ignores unrelated files.
func (b tableOverlayFS) addEngineFile(srcPath, dstPath string) error {
	table := path.Ext(srcPath) == ".table"
	ofLog := strings.HasSuffix(srcPath, ".log") || strings.HasSuffix(srcPath, ".log.empty")
	if !table && !ofLog && !slices.Contains([]string{"manifest", "checkpoint", "checkpoint.tmp"}, path.Base(srcPath)) {
		return nil
	}
	w, err := b.Create(dstPath)
	if err != nil {
		return err
	}
	if table {
		b.tables[dstPath] = srcPath
		return w.Close()
	}
	r, err := b.FS.Open(srcPath)
	if err != nil {
		return errors.Join(err, w.Close())
	}
	size, err := r.Size()
	if err == nil {
		_, err = io.CopyN(io.NewOffsetWriter(w, 0), io.NewSectionReader(r, 0, size), size)
	}
	return errors.Join(err, r.Close(), w.Close())
}

// addColdTables adds the tables from a cold storage directory, which has one subdirectory per engine.
func (b tableOverlayFS) addColdTables(from, to string) error {
	engines, err := b.List(from)
	for _, engine := range engines {
		// Ignore a failed listing. If the engine needs one of these tables, it reports that the table is missing.
		names, _ := b.List(path.Join(from, engine))
		err = cmp.Or(err, b.MkdirAll(path.Join(to, engine)))
		for _, name := range names {
			err = cmp.Or(err, b.addEngineFile(path.Join(from, engine, name), path.Join(to, engine, name)))
		}
	}
	return err
}

func (b tableOverlayFS) Open(name string) (vfs.File, error) {
	table, ok := b.tables[name]
	if !ok {
		return b.FS.Open(name)
	}
	f, err := b.FS.Open(table)
	if err != nil {
		return nil, err
	}
	return syncIgnoringFile{f}, nil
}

// A syncIgnoringFile ignores Sync, which read-only media may refuse.
type syncIgnoringFile struct{ vfs.File }

func (syncIgnoringFile) Sync() error { return nil }
