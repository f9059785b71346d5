package vfs

import (
	"cmp"
	"errors"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// openFile is like os.OpenFile, but skips the five system calls that it spends on finding out that a file cannot be
// polled. This matters because a Get may have to open a table.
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

// A fdatasyncCall holds the state of one fdatasync call. Instances are pooled together with their closures, so that a
// sync does not allocate.
type fdatasyncCall struct {
	err error
	run func(fd uintptr)
}

var fdatasyncCalls = sync.Pool{New: func() any {
	s := new(fdatasyncCall)
	s.run = func(fd uintptr) {
		s.err = retryOnEINTR(func() error { return unix.Fdatasync(int(fd)) })
	}
	return s
}}

// syncData calls fdatasync through the RawConn, which keeps the descriptor from being closed and reused during the
// call. Control fails only if the file is already closed.
func (f *osFile) syncData() error {
	s := fdatasyncCalls.Get().(*fdatasyncCall)
	defer fdatasyncCalls.Put(s)
	if f.raw.Control(s.run) != nil {
		return withPath("fdatasync", f.file.Name(), os.ErrClosed)
	}
	return withPath("fdatasync", f.file.Name(), s.err)
}

func (f *osFile) WriteBack(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		// Ignore the result. The kernel remembers a writeback error and reports it from the file's next fsync.
		_ = unix.SyncFileRange(int(fd), off, n, unix.SYNC_FILE_RANGE_WRITE)
	})
}

func (f *osFile) ReadAhead(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		_ = unix.Fadvise(int(fd), off, n, unix.FADV_WILLNEED)
	})
}

// Uncache drops the clean pages that lie entirely within [off, off+n) from the page cache. If n is 0, the range
// extends to the end of the file. Errors are ignored, because they do not affect the file's contents. The WAL
// detects this optional method by type assertion.
func (f *osFile) Uncache(off, n int64) {
	_ = f.raw.Control(func(fd uintptr) {
		_ = unix.Fadvise(int(fd), off, n, unix.FADV_DONTNEED)
	})
}

// noCopyOnWrite is FS_NOCOW_FL, the attribute of "chattr +C".
const noCopyOnWrite = 0x00800000

// KeepInPlace disables copy-on-write for an empty file on btrfs, so that its blocks are overwritten in place as on
// ext4 and XFS. Otherwise even a write to preallocated blocks needs free space. It returns false if it is too late
// because the file already has data. Other failures are ignored and leave the file usable. The WAL detects this
// optional method by type assertion.
func (f *osFile) KeepInPlace() (notTooLate bool) {
	notTooLate = true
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
			notTooLate = false
			return
		}
		_ = unix.IoctlSetPointerInt(int(fd), unix.FS_IOC_SETFLAGS, int(flags|noCopyOnWrite))
	})
	return notTooLate
}

// availableBytes returns the free space of a volume. Blocks are counted in units of Frsize. Bsize is the preferred
// I/O size, which is much larger on network file systems.
func availableBytes(s *unix.Statfs_t) int64 {
	unit := cmp.Or(int64(s.Frsize), int64(s.Bsize))
	return int64(s.Bavail) * unit
}

func (f *osFile) allocate(off, n int64) error {
	size, err := f.Size()
	if err != nil {
		return err
	}
	controlErr := f.raw.Control(func(fd uintptr) {
		err = retryOnEINTR(func() error { return unix.Fallocate(int(fd), 0, off, n) })
	})
	if controlErr != nil {
		return withPath("fallocate", f.file.Name(), os.ErrClosed)
	}
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
		return f.writeZeros(off + n)
	}
	if err != nil {
		_ = f.file.Truncate(size) // Release any partly allocated space.
	}
	return withPath("fallocate", f.file.Name(), err)
}

// A statxCall holds the state of one statx call for a file's link count. It is pooled like a fdatasyncCall.
type statxCall struct {
	emptyPath byte
	stat      unix.Statx_t
	errno     unix.Errno
	run       func(fd uintptr)
}

var statxCalls = sync.Pool{New: func() any {
	s := new(statxCall)
	s.run = func(fd uintptr) {
		// unix.Statx would allocate a copy of the path.
		_, _, s.errno = unix.Syscall6(unix.SYS_STATX, fd, uintptr(unsafe.Pointer(&s.emptyPath)),
			unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_NLINK, uintptr(unsafe.Pointer(&s.stat)), 0)
	}
	return s
}}

// IsLinked reports whether the file is known to have a name in some directory. It is cheap enough for each commit, because
// it asks no network volume's server. Unlike fstat, it also asks for no times, which the kernel would then have to update
// with the next write.
func (f *osFile) IsLinked() bool {
	s := statxCalls.Get().(*statxCall)
	defer statxCalls.Put(s)
	if f.raw.Control(s.run) != nil {
		return false
	}
	if s.errno != 0 {
		// Old kernels lack statx, and some sandboxes forbid it.
		return f.isLinkedByFstat()
	}
	return s.stat.Nlink > 0
}
