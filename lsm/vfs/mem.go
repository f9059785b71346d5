package vfs

import (
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// defaultCapacity is the default size of an in-memory volume. It is effectively unlimited.
const defaultCapacity = 1 << 40

// A Mem is an in-memory file system that tracks which data is durable and which could be lost in a power failure:
//
//   - File contents are durable after Sync or SyncData.
//   - A creation, removal, rename or link is durable only after SyncDir of its directory, and only if the directory
//     itself is durable.
//
// Crash, CrashSynced and Strict return the state of the disk after a power failure. A Mem is deterministic: the
// same operations and seeds produce the same state. It never blocks while holding a lock, so it works in a synctest
// bubble. Names are cleaned and rooted: "a", "/a" and "./a" are the same file.
type Mem struct {
	seed uint64
	mu   struct {
		sync.RWMutex
		root     *inode
		locked   map[string]bool
		handles  map[*memFile]struct{} // open files
		capacity int64
		used     int64 // in 4 KiB blocks, like capacity
	}
}

// NewMem returns an empty file system. The seed influences which unsynced changes survive a crash.
func NewMem(seed uint64) *Mem {
	m := &Mem{seed: seed}
	m.mu.root = &inode{links: 1, entries: map[string]*inode{}}
	m.mu.locked = map[string]bool{}
	m.mu.handles = map[*memFile]struct{}{}
	m.mu.capacity = defaultCapacity / pageBytes
	return m
}

// SetCapacity limits the volume to bytes, rounded down to 4 KiB blocks. When the volume is full, creating an entry
// or writing to a new block fails with ErrNoSpace, but overwriting allocated blocks succeeds. A capacity below the
// current usage makes the volume full.
func (m *Mem) SetCapacity(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.capacity = max(0, bytes) / pageBytes
}

// Used returns the number of bytes that files occupy, in whole blocks. It includes removed files that are still
// open.
func (m *Mem) Used() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.used * pageBytes
}

// Memory returns 0, because a Mem does not use the OS page cache.
func (m *Mem) Memory() int64 { return 0 }

// Free returns the remaining capacity in bytes.
func (m *Mem) Free(dir string) (int64, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if _, err := m.findLocked("free", dir); err != nil {
		return 0, err
	}
	return m.freeBlocksLocked() * pageBytes, nil
}

func (m *Mem) freeBlocksLocked() int64 { return max(0, m.mu.capacity-m.mu.used) }

func (m *Mem) Create(name string) (File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.createLocked("create", name)
	if err != nil {
		return nil, err
	}
	if n.cached.size > 0 || n.cached.blocks > 0 {
		m.applyEditLocked(n, fileEdit{kind: editResize})
	}
	return m.openLocked(n, name, true), nil
}

// createLocked returns the named file, creating it if necessary.
func (m *Mem) createLocked(op, name string) (*inode, error) {
	dir, base, err := m.findParentDirLocked(op, name)
	if err != nil {
		return nil, err
	}
	n := dir.entries[base]
	switch {
	case n == nil:
		if m.freeBlocksLocked() == 0 {
			return nil, noSpaceError(op, name)
		}
		n = &inode{originalName: cleanPath(name), links: 1}
		dir.applyDirOp(dirEntryChange{base, nil, n})
	case n.isDir():
		return nil, pathError(op, name, syscall.EISDIR)
	}
	return n, nil
}

func (m *Mem) Open(name string) (File, error) { return m.openFile(name, false) }

func (m *Mem) OpenReadWrite(name string) (File, error) { return m.openFile(name, true) }

func (m *Mem) openFile(name string, writable bool) (File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.findLocked("open", name)
	if err != nil {
		return nil, err
	}
	if n.isDir() {
		return nil, pathError("open", name, syscall.EISDIR)
	}
	return m.openLocked(n, name, writable), nil
}

func (m *Mem) openLocked(n *inode, name string, writable bool) File {
	n.open++
	f := &memFile{fs: m, node: n, name: name, writable: writable}
	m.mu.handles[f] = struct{}{}
	return f
}

// Handles returns the sorted names of all open files, once per handle, and of all held locks. Use it to detect
// leaks.
func (m *Mem) Handles() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	names := make([]string, 0, len(m.mu.handles)+len(m.mu.locked))
	for f := range m.mu.handles {
		names = append(names, f.name)
	}
	names = slices.AppendSeq(names, maps.Keys(m.mu.locked))
	slices.Sort(names)
	return names
}

// Remove removes a file or an empty directory. Removing a directory makes the earlier operations in it durable.
func (m *Mem) Remove(name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	dir, base, err := m.findParentDirLocked("remove", name)
	if err != nil {
		return err
	}
	n := dir.entries[base]
	switch {
	case n == nil:
		return pathError("remove", name, fs.ErrNotExist)
	case len(n.entries) > 0:
		return pathError("remove", name, syscall.ENOTEMPTY)
	}
	n.markOpsDurable(n.ordinal)
	dir.applyDirOp(dirEntryChange{base, n, nil})
	m.unlinkLocked(n)
	return nil
}

func (m *Mem) Rename(oldname, newname string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	from, oldbase, err := m.findParentDirLocked("rename", oldname)
	if err != nil {
		return err
	}
	n := from.entries[oldbase]
	if n == nil {
		return pathError("rename", oldname, fs.ErrNotExist)
	}
	to, newbase, err := m.findParentDirLocked("rename", newname)
	if err != nil {
		return err
	}
	replaced := to.entries[newbase]
	switch {
	case replaced == n:
		return nil
	case replaced != nil && replaced.isDir():
		return pathError("rename", newname, fs.ErrExist)
	case replaced != nil && n.isDir():
		return pathError("rename", newname, syscall.ENOTDIR)
	case n.isDir() && strings.HasPrefix(cleanPath(newname), cleanPath(oldname)+"/"):
		return pathError("rename", newname, fs.ErrInvalid)
	}
	gone := dirEntryChange{oldbase, n, nil}
	come := dirEntryChange{newbase, replaced, n}
	if from == to {
		from.applyDirOp(gone, come)
	} else {
		a := from.applyDirOp(gone)
		b := to.applyDirOp(come)
		a.otherHalf, b.otherHalf = b, a
	}
	if replaced != nil {
		m.unlinkLocked(replaced)
	}
	return nil
}

func (m *Mem) Link(oldname, newname string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.findLocked("link", oldname)
	if err != nil {
		return err
	}
	dir, base, err := m.findParentDirLocked("link", newname)
	switch {
	case err != nil:
		return err
	case n.isDir():
		return pathError("link", oldname, fs.ErrPermission)
	case dir.entries[base] != nil:
		return pathError("link", newname, fs.ErrExist)
	case m.freeBlocksLocked() == 0:
		return noSpaceError("link", newname)
	}
	dir.applyDirOp(dirEntryChange{base, nil, n})
	n.links++
	return nil
}

func (m *Mem) MkdirAll(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.mu.root
	at := ""
	for _, base := range splitPath(dir) {
		at = path.Join(at, base)
		child := n.entries[base]
		switch {
		case child == nil:
			if m.freeBlocksLocked() == 0 {
				return noSpaceError("mkdir", at)
			}
			child = &inode{originalName: at, links: 1, entries: map[string]*inode{}}
			n.applyDirOp(dirEntryChange{base, nil, child})
		case !child.isDir():
			return pathError("mkdir", at, syscall.ENOTDIR)
		}
		n = child
	}
	return nil
}

func (m *Mem) SyncDir(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.findDirLocked("sync", dir)
	if err != nil {
		return err
	}
	if n.syncErr != nil {
		return pathError("sync", dir, n.syncErr)
	}
	n.markOpsDurable(n.ordinal)
	return nil
}

func (m *Mem) List(dir string) ([]string, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	n, err := m.findDirLocked("list", dir)
	if err != nil {
		return nil, err
	}
	names := slices.AppendSeq(make([]string, 0, len(n.entries)), maps.Keys(n.entries))
	slices.Sort(names)
	return names, nil
}

func (m *Mem) Stat(name string) (Info, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	n, err := m.findLocked("stat", name)
	if err != nil {
		return Info{}, err
	}
	return Info{Size: n.cached.size, Dir: n.isDir()}, nil
}

// Lock locks the named file in this Mem only. Locks do not carry over to the result of a crash.
func (m *Mem) Lock(name string) (io.Closer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.locked[cleanPath(name)] {
		return nil, pathError("lock", name, ErrLocked)
	}
	if _, err := m.createLocked("lock", name); err != nil {
		return nil, err
	}
	m.mu.locked[cleanPath(name)] = true
	return &memLock{fs: m, name: cleanPath(name)}, nil
}

type memLock struct {
	fs   *Mem
	name string // empty once released
}

func (l *memLock) Close() error {
	l.fs.mu.Lock()
	defer l.fs.mu.Unlock()
	if l.name == "" {
		return fs.ErrClosed
	}
	delete(l.fs.mu.locked, l.name)
	l.name = ""
	return nil
}

// unlinkLocked decrements n's link count. Its space is freed once it has no links and no open handles, although a
// crash may bring the entry back.
func (m *Mem) unlinkLocked(n *inode) {
	n.links--
	m.freeIfUnusedLocked(n)
}

func (m *Mem) freeIfUnusedLocked(n *inode) {
	if n.links == 0 && n.open == 0 {
		m.mu.used -= n.cached.blocks
	}
}

func (m *Mem) findLocked(op, name string) (*inode, error) {
	n := m.mu.root
	for _, base := range splitPath(name) {
		if !n.isDir() {
			return nil, pathError(op, name, syscall.ENOTDIR)
		}
		n = n.entries[base]
		if n == nil {
			return nil, pathError(op, name, fs.ErrNotExist)
		}
	}
	return n, nil
}

func (m *Mem) findDirLocked(op, name string) (*inode, error) {
	n, err := m.findLocked(op, name)
	if err == nil && !n.isDir() {
		err = pathError(op, name, syscall.ENOTDIR)
	}
	return n, err
}

// findParentDirLocked returns the directory that contains name, and the last element of name.
func (m *Mem) findParentDirLocked(op, name string) (*inode, string, error) {
	dir, base := path.Split(cleanPath(name))
	if base == "" {
		return nil, "", pathError(op, name, fs.ErrInvalid)
	}
	n, err := m.findDirLocked(op, dir)
	return n, base, err
}

// cleanPath returns the canonical form of name, without a leading slash. The root is the empty string.
func cleanPath(name string) string { return path.Clean("/" + name)[1:] }

func splitPath(name string) []string {
	name = cleanPath(name)
	if name == "" {
		return nil
	}
	return strings.Split(name, "/")
}

func pathError(op, name string, err error) error {
	return &fs.PathError{Op: op, Path: name, Err: err}
}

func noSpaceError(op, name string) error { return osError(pathError(op, name, syscall.ENOSPC)) }
