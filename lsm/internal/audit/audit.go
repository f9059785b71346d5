// Package audit follows what the engine does to its files, and so knows what a power cut could take at any
// moment. The checks under the build tag "invariants" compare that with what the engine believes. They thus
// notice a missing sync the first time that it is relied on, and need no crash at the right moment.
//
// An FS passes each call on and makes none of its own. It knows only what was done through it. Like the
// engine, it takes what it finds on the disk for durable.
package audit

import (
	"path"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// An FS is a file system that remembers which writes and names are not synced.
type FS struct {
	vfs.FS
	beforeDestroy func(name string)

	mu struct {
		sync.Mutex
		files   map[string]*fileHistory
		nameSeq uint64            // counts the files that were created or renamed
		synced  map[string]uint64 // by directory: how many namings there were when its last sync began
	}
}

// A fileHistory is what has happened to one file. It is guarded by FS.mu.
type fileHistory struct {
	dir      string
	nameSeq  uint64 // its number among the namings; 0 for a name that was there before
	unsynced Extent // what was written since the last sync
	lost     Extent // what was written before a sync that failed, which no later one brings to the disk
	synced   bool   // something was written and then synced
}

// An Extent is the bytes of a file from From up to To. The zero value has none.
type Extent struct{ From, To int64 }

// Len is the number of bytes.
func (e Extent) Len() int64 { return e.To - e.From }

// Before reports whether some of the bytes lie before off.
func (e Extent) Before(off int64) bool { return e.Len() > 0 && e.From < off }

// union gives the smallest extent that has both.
func (e Extent) union(other Extent) Extent {
	switch {
	case e.Len() == 0:
		return other
	case other.Len() == 0:
		return e
	}
	return Extent{min(e.From, other.From), max(e.To, other.To)}
}

// A State says how much of a file is durable.
type State struct {
	AtRisk Extent // A power cut may take these bytes.
	Named  bool   // The directory entry is durable.
	Synced bool   // Something was written and then synced.
}

// New audits fsys. It calls destroying before a name is removed, renamed or given to another file.
func New(fsys vfs.FS, beforeDestroy func(name string)) *FS {
	a := &FS{FS: fsys, beforeDestroy: beforeDestroy}
	a.mu.files = map[string]*fileHistory{}
	a.mu.synced = map[string]uint64{}
	return a
}

// State gives the state of the file with that name.
func (a *FS) State(name string) State {
	a.mu.Lock()
	defer a.mu.Unlock()
	h := a.mu.files[name]
	if h == nil {
		return State{Named: true}
	}
	return a.stateLocked(h)
}

// StateOf gives the state of an open file, if an FS has opened it for writing.
func StateOf(f vfs.File) (s State, audited bool) {
	open, audited := f.(*auditedFile)
	if !audited {
		return State{}, false
	}
	open.fs.mu.Lock()
	defer open.fs.mu.Unlock()
	return open.fs.stateLocked(open.history), true
}

func (a *FS) stateLocked(h *fileHistory) State {
	return State{AtRisk: h.unsynced.union(h.lost), Named: h.nameSeq <= a.mu.synced[h.dir], Synced: h.synced}
}

// recordNameLocked notes that the file with the history h has got a name.
func (a *FS) recordNameLocked(name string, h *fileHistory) {
	a.mu.nameSeq++
	h.dir = path.Dir(name)
	h.nameSeq = a.mu.nameSeq
	a.mu.files[name] = h
}

// historyLocked gives the history of a file, which begins now if the file was there before.
func (a *FS) historyLocked(name string) *fileHistory {
	if a.mu.files[name] == nil {
		a.mu.files[name] = &fileHistory{}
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
	h := &fileHistory{}
	a.recordNameLocked(name, h)
	return &auditedFile{File: f, fs: a, history: h}, nil
}

func (a *FS) OpenReadWrite(name string) (vfs.File, error) {
	f, err := a.FS.OpenReadWrite(name)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return &auditedFile{File: f, fs: a, history: a.historyLocked(name)}, nil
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
	h := a.historyLocked(oldname)
	delete(a.mu.files, oldname)
	a.recordNameLocked(newname, h)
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

// A auditedFile is open for writing. The engine writes and syncs a file on one goroutine at a time.
type auditedFile struct {
	vfs.File
	fs      *FS
	history *fileHistory
}

func (f *auditedFile) WriteAt(p []byte, off int64) (int, error) {
	f.noteWrite(off, len(p))
	return f.File.WriteAt(p, off)
}

// AppendDirect passes on the log's way of writing past the system's cache, if the file has it.
func (f *auditedFile) AppendDirect(p []byte, off int64) (taken bool, err error) {
	direct, ok := f.File.(interface {
		AppendDirect(p []byte, off int64) (bool, error)
	})
	if !ok {
		return false, nil
	}
	f.noteWrite(off, len(p))
	return direct.AppendDirect(p, off)
}

// Uncache passes on the log's advice to the system's cache, if the file takes it.
func (f *auditedFile) Uncache(off, n int64) {
	if cached, ok := f.File.(interface{ Uncache(off, n int64) }); ok {
		cached.Uncache(off, n)
	}
}

// KeepInPlace passes on the log's request, if the file takes it.
func (f *auditedFile) KeepInPlace() (inTime bool) {
	copied, ok := f.File.(interface{ KeepInPlace() bool })
	return !ok || copied.KeepInPlace()
}

func (f *auditedFile) Sync() error     { return f.noteSync(f.File.Sync()) }
func (f *auditedFile) SyncData() error { return f.noteSync(f.File.SyncData()) }

func (f *auditedFile) noteWrite(off int64, n int) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.history.unsynced = f.history.unsynced.union(Extent{off, off + int64(n)})
}

// noteSync notes a sync that has ended with err, and returns err.
func (f *auditedFile) noteSync(err error) error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	h := f.history
	if err != nil {
		h.lost = h.lost.union(h.unsynced)
	} else if h.unsynced.Len() > 0 {
		h.synced = true
	}
	h.unsynced = Extent{}
	return err
}
