package vfs

import "io/fs"

// Pages selects what happens to a file's unsynced pages in the page cache when a sync fails. In both cases they are
// marked clean, so a later sync succeeds without writing them (Rebello et al., Can Applications Recover from fsync
// Failures?, USENIX ATC 2020).
type Pages uint8

const (
	// PagesKept means that reads return the written data until the next crash.
	PagesKept Pages = iota
	// PagesDropped means that reads return the old data from the disk.
	PagesDropped
)

func (p Pages) String() string {
	if p == PagesDropped {
		return "dropped"
	}
	return "kept"
}

// failSync simulates a failed sync by dropping the file's pending writes. Some of them may still appear after a
// crash.
func (f *memFile) failSync(pageOutcome Pages) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	n := f.node
	before := n.cached.blocks
	size := n.cached.size
	if pageOutcome == PagesDropped {
		n.cached = n.disk.snapshot()
		n.cached.resize(size)
	}
	n.cached.freezeDirtyPages()
	n.failed = append(n.failed, n.pending...)
	n.pending = nil
	f.fs.mu.used += n.cached.blocks - before
}

// failSyncDir makes every later SyncDir of dir fail, like a file system whose journal has failed. The directory's
// unsynced operations stay pending.
func (m *Mem) failSyncDir(dir string, cause error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, err := m.findDirLocked("sync", dir); err == nil {
		n.syncErr = cause
	}
}

// Corrupt flips the bits of mask in the byte at off. It changes the cached copy and, if the byte was synced, the
// durable copy, so readers see the corruption both now and after a crash.
func (m *Mem) Corrupt(name string, off int64, mask byte) error {
	var b [1]byte
	return m.corruptRange("corrupt", name, off, 1, func(c *fileContent) {
		c.readAt(b[:], off)
		b[0] ^= mask
		c.writeAt(b[:], off)
	})
}

// Stale simulates lost writes by reverting the n bytes at off to their contents in revertTo, both in the cache and
// on disk. revertTo should be an earlier result of Crash, CrashSynced or Strict. Bytes that it lacks become zeros.
func (m *Mem) Stale(revertTo *Mem, name string, off, n int64) error {
	f, err := revertTo.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	p := make([]byte, n)
	f.ReadAt(p, off)
	return m.corruptRange("stale", name, off, n, func(c *fileContent) {
		if off < c.size {
			c.writeAt(p[:min(n, c.size-off)], off)
		}
	})
}

// corruptRange calls the given function to corrupt a file's cached content. It also corrupts the durable content,
// if that includes the n bytes at off.
func (m *Mem) corruptRange(op, name string, off, n int64, do func(*fileContent)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	file, err := m.findLocked(op, name)
	if err != nil {
		return err
	}
	if file.isDir() || off < 0 || n < 0 || off+n > file.cached.size {
		return pathError(op, name, fs.ErrInvalid)
	}
	before := file.cached.blocks
	do(&file.cached)
	if off+n <= file.disk.size {
		do(&file.disk)
	}
	m.mu.used += file.cached.blocks - before
	return nil
}
