package vfstest

import (
	"errors"
	"io"
	"io/fs"
	"path"
	"sync"
	"sync/atomic"

	"example.com/kvstore/lsm/vfs"
)

// ErrSharing is returned by the [Windows] wrapper for an attempt to rename, remove or replace an open file.
var ErrSharing = errors.New("vfs: the file is open")

// Windows returns a wrapper around fsys that imitates Windows file sharing: an open file cannot be renamed, removed
// or replaced through any of its names. All hard links must be created through the wrapper.
func Windows(fsys vfs.FS) vfs.FS { return &windowsFS{FS: fsys, handles: map[string]*atomic.Int64{}} }

type windowsFS struct {
	vfs.FS
	mu sync.Mutex
	// handles counts the open handles for each name. Hard links share a counter.
	handles map[string]*atomic.Int64
}

func (w *windowsFS) handleCounterLocked(name string) *atomic.Int64 {
	n := w.handles[path.Clean(name)]
	if n == nil {
		n = new(atomic.Int64)
		w.handles[path.Clean(name)] = n
	}
	return n
}

// moveUnlessOpen calls do, which removes or renames a file, unless one of the named files is open. For a rename,
// the handle counter moves from the first name to the last.
func (w *windowsFS) moveUnlessOpen(op string, do func() error, names ...string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range names {
		if w.handleCounterLocked(name).Load() > 0 {
			return &fs.PathError{Op: op, Path: name, Err: ErrSharing}
		}
	}
	if err := do(); err != nil {
		return err
	}
	w.handles[path.Clean(names[len(names)-1])] = w.handleCounterLocked(names[0])
	delete(w.handles, path.Clean(names[0]))
	return nil
}

func (w *windowsFS) Remove(name string) error {
	return w.moveUnlessOpen("remove", func() error { return w.FS.Remove(name) }, name)
}

func (w *windowsFS) Rename(oldname, newname string) error {
	return w.moveUnlessOpen("rename", func() error { return w.FS.Rename(oldname, newname) }, oldname, newname)
}

func (w *windowsFS) Link(oldname, newname string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.FS.Link(oldname, newname)
	if err == nil {
		w.handles[path.Clean(newname)] = w.handleCounterLocked(oldname)
	}
	return err
}

func (w *windowsFS) open(name string, open func(string) (vfs.File, error)) (vfs.File, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	n := w.handleCounterLocked(name)
	n.Add(1)
	return &windowsFile{File: f, handles: n}, nil
}

func (w *windowsFS) Create(name string) (vfs.File, error) { return w.open(name, w.FS.Create) }
func (w *windowsFS) Open(name string) (vfs.File, error)   { return w.open(name, w.FS.Open) }
func (w *windowsFS) OpenReadWrite(name string) (vfs.File, error) {
	return w.open(name, w.FS.OpenReadWrite)
}

func (w *windowsFS) Lock(name string) (io.Closer, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l, err := w.FS.Lock(name)
	if err != nil {
		return nil, err
	}
	n := w.handleCounterLocked(name)
	n.Add(1)
	return &windowsLock{Closer: l, handles: n}, nil
}

type windowsFile struct {
	vfs.File
	handles *atomic.Int64
}

func (f *windowsFile) Close() error { return closeHandle(f.File, f.handles) }

type windowsLock struct {
	io.Closer
	handles *atomic.Int64
}

func (l *windowsLock) Close() error { return closeHandle(l.Closer, l.handles) }

func closeHandle(c io.Closer, handles *atomic.Int64) error {
	err := c.Close()
	if !errors.Is(err, fs.ErrClosed) {
		handles.Add(-1)
	}
	return err
}
