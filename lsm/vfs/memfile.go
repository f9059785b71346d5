package vfs

import (
	"io"
	"io/fs"
	"slices"
	"syscall"
)

// A memFile is an open file in a Mem. All handles to the same file share one inode.
type memFile struct {
	fs       *Mem
	node     *inode
	name     string
	writable bool
	closed   bool // guarded by fs.mu
}

func (f *memFile) ReadAt(p []byte, off int64) (int, error) {
	f.fs.mu.RLock()
	defer f.fs.mu.RUnlock()
	if err := f.checkAccessLocked("read", off, 0, false); err != nil {
		return 0, err
	}
	n := f.node.cached.readAt(p, off)
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt writes p at off. If the volume fills up, it writes the part that fits and returns ErrNoSpace.
func (f *memFile) WriteAt(p []byte, off int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.checkAccessLocked("write", off, int64(len(p)), true); err != nil {
		return 0, err
	}
	fits := f.node.cached.writableBytes(off, int64(len(p)), f.fs.freeBlocksLocked())
	if fits > 0 {
		f.fs.applyEditLocked(f.node, fileEdit{kind: editWrite, off: off, data: slices.Clone(p[:fits])})
	}
	if fits < int64(len(p)) {
		return int(fits), noSpaceError("write", f.name)
	}
	return len(p), nil
}

// IsLinked reports whether the file has a name in some directory.
func (f *memFile) IsLinked() bool {
	f.fs.mu.RLock()
	defer f.fs.mu.RUnlock()
	return f.node.links > 0
}

func (f *memFile) Truncate(size int64) error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.checkAccessLocked("truncate", size, 0, true); err != nil {
		return err
	}
	if size != f.node.cached.size || (size == 0 && f.node.cached.blocks > 0) {
		f.fs.applyEditLocked(f.node, fileEdit{kind: editResize, off: size})
	}
	return nil
}

// WriteBack does nothing, because any unsynced write may already survive a simulated crash.
func (f *memFile) WriteBack(int64, int64) {}

// ReadAhead does nothing, because the file is already in memory.
func (f *memFile) ReadAhead(int64, int64) {}

// Allocate reserves either all of the requested space or none of it.
func (f *memFile) Allocate(off, n int64) error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.checkAccessLocked("allocate", off, n, true); err != nil {
		return err
	}
	if n <= 0 {
		return pathError("allocate", f.name, fs.ErrInvalid)
	}
	if f.node.cached.writableBytes(off, n, f.fs.freeBlocksLocked()) < n {
		return noSpaceError("allocate", f.name)
	}
	f.fs.applyEditLocked(f.node, fileEdit{kind: editAllocate, off: off, size: n})
	return nil
}

func (f *memFile) Size() (int64, error) {
	f.fs.mu.RLock()
	defer f.fs.mu.RUnlock()
	return f.node.cached.size, f.checkAccessLocked("size", 0, 0, false)
}

// Sync makes the file's content durable. Its directory entry needs a separate SyncDir.
func (f *memFile) Sync() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.checkAccessLocked("sync", 0, 0, false); err != nil {
		return err
	}
	f.node.disk.copyDirtyPagesFrom(&f.node.cached)
	f.node.pending = nil
	f.node.failed = nil
	return nil
}

func (f *memFile) SyncData() error { return f.Sync() }

func (f *memFile) Close() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.checkAccessLocked("close", 0, 0, false); err != nil {
		return err
	}
	f.closed = true
	delete(f.fs.mu.handles, f)
	f.node.open--
	f.fs.freeIfUnusedLocked(f.node)
	return nil
}

func (f *memFile) checkAccessLocked(op string, off, n int64, write bool) error {
	switch {
	case f.closed:
		return pathError(op, f.name, fs.ErrClosed)
	case off < 0 || n < 0:
		return pathError(op, f.name, fs.ErrInvalid)
	case write && !f.writable:
		return pathError(op, f.name, syscall.EBADF)
	case off > maxFileBytes-n:
		if write {
			return pathError(op, f.name, syscall.EFBIG)
		}
	}
	return nil
}

// applyEditLocked changes the content of a file and notes the change as pending.
func (m *Mem) applyEditLocked(n *inode, e fileEdit) {
	before := n.cached.blocks
	e.ordinal = n.ordinal
	n.ordinal++
	e.apply(&n.cached)
	n.pending = append(n.pending, e)
	m.mu.used += n.cached.blocks - before
}

func (e *fileEdit) apply(c *fileContent) {
	switch e.kind {
	case editWrite:
		c.writeAt(e.data, e.off)
	case editResize:
		c.resize(e.off)
	case editAllocate:
		c.allocate(e.off, e.size)
	}
}
