// Package vfs is the file system as the storage engine sees it: an interface
// small enough to model, the real one, one in memory that loses what a power
// cut would lose, and one that injects faults.
package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"syscall"

	"example.com/kvstore/internal/base/filename"
)

// FS is a file system. Names are slash-separated paths; Abs makes one of a name
// of Windows. Implementations are safe for concurrent use. Errors satisfy
// errors.Is with fs.ErrNotExist, fs.ErrExist and, for a full volume, ErrNoSpace.
type FS interface {
	// Create opens a file for reading and writing, truncating an existing one.
	// The directory entry is durable only after SyncDir.
	Create(name string) (File, error)
	// Open opens an existing file for reading.
	Open(name string) (File, error)
	// OpenReadWrite opens an existing file for reading and writing.
	OpenReadWrite(name string) (File, error)
	Remove(name string) error
	// Rename replaces newname atomically. Durable only after SyncDir.
	Rename(oldname, newname string) error
	// Link makes newname another name of the file oldname (a hard link).
	Link(oldname, newname string) error
	MkdirAll(dir string) error
	// SyncDir makes the entries of dir durable: creations, removals, renames.
	SyncDir(dir string) error
	// List gives the sorted base names of the entries of dir.
	List(dir string) ([]string, error)
	Stat(name string) (Info, error)
	// Lock takes an exclusive lock on the named file, creating it. It fails
	// with ErrLocked while another holder, in any process, has it.
	Lock(name string) (io.Closer, error)
	// Free gives the bytes that an unprivileged writer may still use on the
	// volume of dir, math.MaxInt64 where the volume does not say.
	Free(dir string) (int64, error)
	// Memory gives the bytes of memory that this process and the system's cache of
	// files have together, 0 where that is not known or files are in no cache.
	Memory() int64
}

// File is an open file. ReadAt and WriteAt may run concurrently.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes data and metadata durable (fsync).
	Sync() error
	// SyncData makes data, and the metadata needed to read it back, durable
	// (fdatasync).
	SyncData() error
	// WriteBack asks for [off, off+n) to be brought to the disk soon, so that a
	// later sync finds little to do. It makes nothing durable, may do nothing, and
	// may wait for a busy disk; what goes wrong is told by the sync.
	WriteBack(off, n int64)
	// ReadAhead asks for [off, off+n) to be brought from the disk into memory, since
	// it is likely to be read soon. It may do nothing, and does not wait for the
	// disk unless that is busy; what goes wrong is told by the read.
	ReadAhead(off, n int64)
	Truncate(size int64) error
	// Allocate reserves space for [off, off+n), all or none. The size of the file grows
	// to off+n if it was smaller. Where the file system cannot allocate, zeros are
	// written and synced behind the end of the file.
	Allocate(off, n int64) error
	Size() (int64, error)
}

// Info describes a directory entry.
type Info struct {
	Size int64
	Dir  bool
}

var (
	// ErrNoSpace says that the volume is full (ENOSPC) or over quota (EDQUOT).
	ErrNoSpace = errors.New("vfs: no space left on the volume; free space or enlarge it")
	// ErrLocked says that another holder has the lock.
	ErrLocked = errors.New("vfs: locked by another holder")
)

// MakeDir creates a directory and whatever is missing above it, so that a power
// cut does not take it away again. The entry of dir itself is synced even when
// dir is there, and so is that of the one above a new one: an earlier process may have
// been killed before it did that.
func MakeDir(fsys FS, dir string) error {
	if isOS(fsys) {
		dir = filename.Portable(dir)
	}
	return makeDir(fsys, dir)
}

func makeDir(fsys FS, dir string) error {
	if trimmed := strings.TrimRight(dir, "/"); trimmed != "" {
		dir = trimmed
	}
	parent := path.Dir(dir)
	if parent == dir {
		return nil
	}
	_, missing := fsys.Stat(dir)
	if errors.Is(missing, fs.ErrNotExist) {
		// The entry of one that is there may be above what this process may read: then
		// another one has made it.
		if err := makeDir(fsys, parent); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	if err := fsys.MkdirAll(dir); err != nil {
		if missing != nil && errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("%s is a link to a directory that is not there; is its volume mounted? %w", dir, err)
		}
		return err
	}
	err := fsys.SyncDir(parent)
	if errors.Is(err, fs.ErrPermission) {
		// A directory that this process may enter but not list (mode 0711) cannot be opened
		// to be synced. File systems with a journal write the entry of a new directory with
		// the directory itself, and one that was there is somebody else's.
		err = fsys.SyncDir(dir)
	}
	return err
}

// ErrExhausted says that there was no file descriptor or no memory left for an
// operation. It did nothing, and succeeds again once there is some; the text says which
// limit was met and how to raise it.
var ErrExhausted = errors.New("vfs: no file descriptor or memory left")

// Lacking reports whether an operation failed for want of something that may be there
// again soon: it is an ErrNoSpace or an ErrExhausted. What only writes, opens or creates
// did nothing then, and may be tried again. What a sync says is final all the same.
func Lacking(err error) bool { return errors.Is(err, ErrNoSpace) || errors.Is(err, ErrExhausted) }

// An exhaustedError is an ErrExhausted with its cause.
type exhaustedError struct {
	advice string
	cause  error
}

func (e *exhaustedError) Error() string        { return fmt.Sprintf("vfs: %s (%v)", e.advice, e.cause) }
func (e *exhaustedError) Is(target error) bool { return target == ErrExhausted }
func (e *exhaustedError) Unwrap() error        { return e.cause }

// osError adds ErrNoSpace or ErrExhausted to the errors that mean it, keeping the cause.
func osError(err error) error {
	if err == nil || Lacking(err) {
		return err
	}
	advice := ""
	switch {
	case isNoSpace(err):
		return fmt.Errorf("%w (%w)", ErrNoSpace, err)
	case errors.Is(err, syscall.EMFILE):
		advice = "no file descriptor is left"
		if n := MaxFiles(); n > 0 {
			advice = fmt.Sprintf("all %d file descriptors of this process are in use", n)
		}
		advice += "; close connections and files, or raise the limit (ulimit -n, LimitNOFILE of a systemd unit)"
	case errors.Is(err, syscall.ENFILE):
		advice = "all file descriptors of the system are in use; close some, or raise its limit (sysctl fs.file-max)"
	case isNoMemory(err):
		advice = "the system has no memory left for it; free some, or raise the limit of the container"
	default:
		return err
	}
	return &exhaustedError{advice, err}
}
