package lsm

import (
	"fmt"
	"path"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// A guardedFS creates files in a tree's main directory only while that directory is there. A file in an empty mount
// point would disappear when the volume returns, and would make the mount point look like the tree's directory.
type guardedFS struct {
	vfs.FS
	t *Tree
}

// newGuardedFS returns the file system with which to create files in the main directory.
func newGuardedFS(t *Tree) vfs.FS { return guardedFS{t.o.FS, t} }

func (g guardedFS) Create(name string) (vfs.File, error) {
	t := g.t
	if t.manifest == nil {
		return g.FS.Create(name) // A new directory is empty.
	}
	if err := t.files.pathError(); err != nil {
		return nil, err
	}
	// The volume may have gone since the last periodic check.
	if g.isDirEmpty() {
		return nil, base.Unwritable(fmt.Errorf("%s: %w", t.dir, errDirMissing))
	}
	return g.FS.Create(name)
}

// isDirEmpty reports whether the main directory is known to have no data file. It looks for the manifest first, because a listing
// grows with the number of tables.
func (g guardedFS) isDirEmpty() bool {
	if f, err := g.Open(path.Join(g.t.dir, base.ManifestName)); err == nil {
		f.Close()
		return false
	}
	names, err := g.List(g.t.dir)
	return err == nil && !slices.ContainsFunc(names, isDataFile)
}

// isDataFile reports whether name is that of a manifest, a table or a WAL segment.
func isDataFile(name string) bool {
	_, isTable := base.ParseTableName(name)
	_, isLog := base.ParseLogName(name)
	return isTable || isLog || name == base.ManifestName
}
