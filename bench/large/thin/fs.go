package thin

import (
	"errors"
	"io/fs"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"example.com/kvstore/lsm/vfs"
)

// An FS is one node's volume. It never syncs, so its files survive a killed process but not a power failure.
type FS struct {
	vfs.FS
	// Device, if set before use, delays the reads and writes of tables.
	Device *Device
	// These count the operations on tables, in true bytes.
	Reads, ReadBytes, WrittenBytes atomic.Int64

	capacity int64
	used     atomic.Int64
	sizes    sync.Map // the true size of each table that takes space, as an *atomic.Int64, by name
}

// New returns a volume of the given capacity. Any tables in engineDir already take their true size of it.
func New(capacity int64, engineDir string) (*FS, error) {
	s := &FS{FS: vfs.OS, capacity: capacity}
	names, err := s.List(engineDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, name := range names {
		if !isTable(name) {
			continue
		}
		name = path.Join(engineDir, name)
		info, err := s.Stat(name)
		if err != nil {
			return nil, err
		}
		s.track(name).Store(info.Size)
		s.used.Add(info.Size)
	}
	return s, nil
}

func isTable(name string) bool { return strings.Contains(path.Base(name), ".table") }

func (s *FS) track(name string) *atomic.Int64 {
	size := new(atomic.Int64)
	s.sizes.Store(name, size)
	return size
}

// Used returns the true size of all tables. A hard link takes no space, even after the first name is removed.
func (s *FS) Used() int64 { return s.used.Load() }

func (s *FS) Free(string) (int64, error) { return max(s.capacity-s.Used(), 0), nil }
func (s *FS) SyncDir(string) error       { return nil }

func (s *FS) Create(name string) (vfs.File, error) { return s.open(name, s.FS.Create, true) }
func (s *FS) Open(name string) (vfs.File, error)   { return s.open(name, s.FS.Open, false) }

func (s *FS) OpenReadWrite(name string) (vfs.File, error) {
	return s.open(name, s.FS.OpenReadWrite, false)
}

func (s *FS) open(name string, open func(string) (vfs.File, error), isNew bool) (vfs.File, error) {
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	if !isTable(name) {
		return unsyncedFile{f}, nil
	}
	t, err := openTable(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	counted := &countedTable{table: t, fs: s}
	if isNew {
		counted.taken = s.track(name)
	}
	return counted, nil
}

func (s *FS) Stat(name string) (vfs.Info, error) {
	info, err := s.FS.Stat(name)
	if err != nil || !isTable(name) {
		return info, err
	}
	if size, ok := s.sizes.Load(name); ok {
		info.Size = size.(*atomic.Int64).Load()
		return info, nil
	}
	f, err := s.Open(name)
	if err != nil {
		return vfs.Info{}, err
	}
	defer f.Close()
	info.Size, err = f.Size()
	return info, err
}

func (s *FS) Remove(name string) error {
	if size, ok := s.sizes.LoadAndDelete(name); ok {
		s.used.Add(-size.(*atomic.Int64).Load())
	}
	return s.FS.Remove(name)
}

func (s *FS) Rename(oldname, newname string) error {
	if size, ok := s.sizes.LoadAndDelete(oldname); ok {
		s.sizes.Store(newname, size)
	}
	return s.FS.Rename(oldname, newname)
}

// A countedTable charges a table's reads and writes to its volume.
type countedTable struct {
	*table
	fs    *FS
	taken *atomic.Int64 // nil unless the table is new
}

func (t *countedTable) ReadAt(p []byte, off int64) (int, error) {
	t.fs.Reads.Add(1)
	t.fs.ReadBytes.Add(int64(len(p)))
	if t.fs.Device != nil {
		t.fs.Device.read(len(p))
	}
	return t.table.ReadAt(p, off)
}

func (t *countedTable) WriteAt(p []byte, off int64) (int, error) {
	if t.taken == nil {
		return 0, errNotAppending
	}
	n := int64(len(p))
	if t.fs.Used()+n > t.fs.capacity {
		return 0, vfs.ErrNoSpace
	}
	t.taken.Add(n)
	t.fs.used.Add(n)
	t.fs.WrittenBytes.Add(n)
	if t.fs.Device != nil {
		t.fs.Device.write(len(p))
	}
	return t.table.WriteAt(p, off)
}

// An unsyncedFile is an ordinary file that ignores syncs.
type unsyncedFile struct{ vfs.File }

func (unsyncedFile) Sync() error          { return nil }
func (unsyncedFile) SyncData() error      { return nil }
func (unsyncedFile) WriteBack(_, _ int64) {}
