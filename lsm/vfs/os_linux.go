package vfs

import (
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// openFile is os.OpenFile without the five system calls by which that finds out that a file cannot
// be polled. A get may have to open its table.
func openFile(name string, flag int) (*os.File, error) {
	var fd int
	err := retryOnEINTR(func() (err error) {
		fd, err = unix.Open(name, flag|unix.O_CLOEXEC, fileMode)
		return err
	})
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// A dataSync is one fdatasync. The calls are pooled, with their functions, so
// that a sync allocates nothing.
type dataSync struct {
	err error
	run func(fd uintptr)
}

var dataSyncs = sync.Pool{New: func() any {
	s := new(dataSync)
	s.run = func(fd uintptr) {
		s.err = retryOnEINTR(func() error { return unix.Fdatasync(int(fd)) })
	}
	return s
}}

// syncData goes through the RawConn, which keeps the descriptor from being
// closed, and used again for another file, while it is synced. That the file is
// closed already is all that Control complains of.
func (f *osFile) syncData() error {
	s := dataSyncs.Get().(*dataSync)
	defer dataSyncs.Put(s)
	if f.raw.Control(s.run) != nil {
		return f.wrapError("fdatasync", os.ErrClosed)
	}
	return f.wrapError("fdatasync", s.err)
}

func (f *osFile) writeBack(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		// An error stays with the file, for the next fsync to report.
		_ = unix.SyncFileRange(int(fd), off, n, unix.SYNC_FILE_RANGE_WRITE)
	})
}

func (f *osFile) readAhead(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		_ = unix.Fadvise(int(fd), off, n, unix.FADV_WILLNEED)
	})
}

// Uncache drops the clean pages that lie wholly in n bytes from off, or with n = 0 behind off, from
// the system's cache. The log looks for this method. What goes wrong changes nothing that the file holds.
func (f *osFile) Uncache(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		_ = unix.Fadvise(int(fd), off, n, unix.FADV_DONTNEED)
	})
}

// noCopyOnWrite is FS_NOCOW_FL, the attribute of "chattr +C".
const noCopyOnWrite = 0x00800000

// KeepInPlace has btrfs overwrite the blocks of an empty file in place from now on, as ext4 and XFS always
// do. Otherwise a write needs free space, even where the file has its own. The log looks for this method.
// It reports false if that is too late, since the file has data. If it fails, the file is as good as any other.
func (f *osFile) KeepInPlace() (inTime bool) {
	inTime = true
	_ = f.raw.Control(func(fd uintptr) {
		var volume unix.Statfs_t
		if unix.Fstatfs(int(fd), &volume) != nil || uint32(volume.Type) != unix.BTRFS_SUPER_MAGIC {
			return
		}
		flags, err := unix.IoctlGetUint32(int(fd), unix.FS_IOC_GETFLAGS)
		if err != nil || flags&noCopyOnWrite != 0 {
			return
		}
		var file unix.Stat_t
		if unix.Fstat(int(fd), &file) == nil && file.Size > 0 {
			inTime = false
			return
		}
		_ = unix.IoctlSetPointerInt(int(fd), unix.FS_IOC_SETFLAGS, int(flags|noCopyOnWrite))
	})
	return inTime
}

// availableBytes gives the free bytes of a volume. They are counted in fragments; Bsize is the
// size that is best for reading, which on network file systems is much larger.
func availableBytes(s *unix.Statfs_t) int64 {
	unit := int64(s.Frsize)
	if unit == 0 {
		unit = int64(s.Bsize)
	}
	return int64(s.Bavail) * unit
}

func (f *osFile) allocate(off, n int64) error {
	size, err := f.Size()
	if err != nil {
		return err
	}
	if f.raw.Control(func(fd uintptr) {
		err = retryOnEINTR(func() error { return unix.Fallocate(int(fd), 0, off, n) })
	}) != nil {
		return f.wrapError("fallocate", os.ErrClosed)
	}
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
		return f.writeZeros(off + n)
	}
	if err != nil {
		_ = f.file.Truncate(size) // it may have got some of it, which others need
	}
	return f.wrapError("fallocate", err)
}

func (f *osFile) wrapError(op string, err error) error {
	if err == nil {
		return nil
	}
	return &os.PathError{Op: op, Path: f.file.Name(), Err: err}
}
