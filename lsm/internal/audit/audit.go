// Package audit tracks the engine's file operations to determine which data a power failure could lose at any
// moment. Checks under the "invariants" build tag compare this with what the engine believes is durable. They catch
// a missing sync the first time it matters, without needing a well-timed crash.
//
// An FS forwards every call and makes none of its own, so it knows only about operations done through it. Like the
// engine, it assumes that existing files are durable.
package audit

import (
	"path"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// An FS wraps a file system and tracks unsynced writes and directory entries.
type FS struct {
	vfs.FS
	beforeDestroy func(name string)

	mu struct {
		sync.Mutex
		files map[string]*fileSyncState
		// nameSeq counts file creations and renames.
		nameSeq uint64
		// synced maps each directory to the value of nameSeq at the start of its last successful sync. File
		// creations and renames up to that number are durable in the directory.
		synced map[string]uint64
	}
}

// A fileSyncState is the sync state of one file. It is guarded by FS.mu.
type fileSyncState struct {
	dir string
	// nameSeq is the sequence number of the creation or rename that gave the file its name. It is 0 if the file
	// already existed.
	nameSeq uint64
	// unsynced covers the bytes written since the last sync.
	unsynced ByteRange
	// lost covers the bytes whose sync failed. No later sync makes them durable.
	lost ByteRange
	// synced is set once some data has been written and synced.
	synced bool
}

// A ByteRange is the byte range [From, To) of a file. The zero value is empty.
type ByteRange struct{ From, To int64 }

// Len returns the number of bytes in e.
func (e ByteRange) Len() int64 { return e.To - e.From }

// StartsBefore reports whether any byte of e lies before off.
func (e ByteRange) StartsBefore(off int64) bool { return e.Len() > 0 && e.From < off }

// union returns the smallest range that contains both e and other.
func (e ByteRange) union(other ByteRange) ByteRange {
	switch {
	case e.Len() == 0:
		return other
	case other.Len() == 0:
		return e
	}
	return ByteRange{min(e.From, other.From), max(e.To, other.To)}
}

// A Durability describes how much of a file is durable.
type Durability struct {
	AtRisk          ByteRange // A power failure may lose these bytes.
	DirEntryDurable bool      // The directory entry is durable.
	Synced          bool      // Something was written and then synced.
}

// New returns an FS that wraps fsys. It calls beforeDestroy before a file is removed, renamed or replaced.
func New(fsys vfs.FS, beforeDestroy func(name string)) *FS {
	a := &FS{FS: fsys, beforeDestroy: beforeDestroy}
	a.mu.files = map[string]*fileSyncState{}
	a.mu.synced = map[string]uint64{}
	return a
}

// Durability returns the durability state of the named file.
func (a *FS) Durability(name string) Durability {
	a.mu.Lock()
	defer a.mu.Unlock()
	h := a.mu.files[name]
	if h == nil {
		return Durability{DirEntryDurable: true}
	}
	return a.durabilityLocked(h)
}

// DurabilityOf returns the durability state of an open file. audited is false unless an FS opened f for writing.
func DurabilityOf(f vfs.File) (s Durability, audited bool) {
	open, audited := f.(*auditedFile)
	if !audited {
		return Durability{}, false
	}
	open.fs.mu.Lock()
	defer open.fs.mu.Unlock()
	return open.fs.durabilityLocked(open.history), true
}

func (a *FS) durabilityLocked(h *fileSyncState) Durability {
	return Durability{AtRisk: h.unsynced.union(h.lost), DirEntryDurable: h.nameSeq <= a.mu.synced[h.dir], Synced: h.synced}
}

// noteNewDirEntryLocked records that the file with history h has a new, unsynced directory entry.
func (a *FS) noteNewDirEntryLocked(name string, h *fileSyncState) {
	a.mu.nameSeq++
	h.dir = path.Dir(name)
	h.nameSeq = a.mu.nameSeq
	a.mu.files[name] = h
}

// syncStateLocked returns the history of the named file, starting an empty one if the file is not tracked yet.
func (a *FS) syncStateLocked(name string) *fileSyncState {
	if a.mu.files[name] == nil {
		a.mu.files[name] = &fileSyncState{}
	}
	return a.mu.files[name]
}

func (a *FS) Create(name string) (vfs.File, error) {
	a.beforeDestroy(name)
	f, err := a.FS.Create(name)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	h := &fileSyncState{}
	a.noteNewDirEntryLocked(name, h)
	return &auditedFile{File: f, fs: a, history: h}, nil
}

func (a *FS) OpenReadWrite(name string) (vfs.File, error) {
	f, err := a.FS.OpenReadWrite(name)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return &auditedFile{File: f, fs: a, history: a.syncStateLocked(name)}, nil
}

func (a *FS) Remove(name string) error {
	a.beforeDestroy(name)
	if err := a.FS.Remove(name); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mu.files, name)
	return nil
}

func (a *FS) Rename(oldname, newname string) error {
	a.beforeDestroy(oldname)
	a.beforeDestroy(newname)
	if err := a.FS.Rename(oldname, newname); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	h := a.syncStateLocked(oldname)
	delete(a.mu.files, oldname)
	a.noteNewDirEntryLocked(newname, h)
	return nil
}

func (a *FS) SyncDir(dir string) error {
	a.mu.Lock()
	before := a.mu.nameSeq
	a.mu.Unlock()
	if err := a.FS.SyncDir(dir); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	dir = path.Clean(dir)
	a.mu.synced[dir] = max(a.mu.synced[dir], before)
	return nil
}

// An auditedFile is a file open for writing. The engine writes and syncs each file from one goroutine at a time.
type auditedFile struct {
	vfs.File
	fs      *FS
	history *fileSyncState
}

func (f *auditedFile) WriteAt(p []byte, off int64) (int, error) {
	f.noteWrite(off, len(p))
	return f.File.WriteAt(p, off)
}

// AppendDirect records and forwards an O_DIRECT write, if the wrapped file supports it.
func (f *auditedFile) AppendDirect(p []byte, off int64) (handled bool, err error) {
	direct, ok := f.File.(interface {
		AppendDirect(p []byte, off int64) (bool, error)
	})
	if !ok {
		return false, nil
	}
	f.noteWrite(off, len(p))
	return direct.AppendDirect(p, off)
}

// Uncache forwards the page cache hint, if the wrapped file supports it.
func (f *auditedFile) Uncache(off, n int64) {
	if cached, ok := f.File.(interface{ Uncache(off, n int64) }); ok {
		cached.Uncache(off, n)
	}
}

// KeepInPlace forwards the request to disable copy-on-write, if the wrapped file supports it.
func (f *auditedFile) KeepInPlace() (notTooLate bool) {
	copied, ok := f.File.(interface{ KeepInPlace() bool })
	return !ok || copied.KeepInPlace()
}

// IsLinked forwards the question whether the file still has a name, if the wrapped file can answer it.
func (f *auditedFile) IsLinked() bool {
	file, ok := f.File.(interface{ IsLinked() bool })
	return ok && file.IsLinked()
}

func (f *auditedFile) Sync() error     { return f.noteSync(f.File.Sync()) }
func (f *auditedFile) SyncData() error { return f.noteSync(f.File.SyncData()) }

func (f *auditedFile) noteWrite(off int64, n int) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.history.unsynced = f.history.unsynced.union(ByteRange{off, off + int64(n)})
}

// noteSync records the result of a sync and returns err.
func (f *auditedFile) noteSync(err error) error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	h := f.history
	if err != nil {
		h.lost = h.lost.union(h.unsynced)
	} else if h.unsynced.Len() > 0 {
		h.synced = true
	}
	h.unsynced = ByteRange{}
	return err
}
