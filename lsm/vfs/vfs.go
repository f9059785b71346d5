// Package vfs defines the small file system interface that the storage engine uses. It provides the real file
// system ([OS]), an in-memory file system that simulates power failures ([Mem]), and a wrapper that injects faults
// ([Faulty]).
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

// FS is a file system. Names are slash-separated paths; use Abs to convert a Windows path. Implementations are safe
// for concurrent use. Errors satisfy errors.Is with fs.ErrNotExist, fs.ErrExist and, for a full volume, ErrNoSpace.
type FS interface {
	// Create opens a file for reading and writing, truncating an existing one.
	// The directory entry is durable only after SyncDir.
	Create(name string) (File, error)
	// Open opens an existing file for reading.
	Open(name string) (File, error)
	// OpenReadWrite opens an existing file for reading and writing.
	OpenReadWrite(name string) (File, error)
	Remove(name string) error
	// Rename replaces newname atomically. The change is durable only after SyncDir.
	Rename(oldname, newname string) error
	// Link makes newname another name of the file oldname (a hard link).
	Link(oldname, newname string) error
	MkdirAll(dir string) error
	// SyncDir makes the entries of dir durable: creations, removals, renames.
	SyncDir(dir string) error
	// List returns the sorted base names of the entries of dir.
	List(dir string) ([]string, error)
	Stat(name string) (Info, error)
	// Lock takes an exclusive lock on the named file, creating it. It fails
	// with ErrLocked while another holder, in any process, has it.
	Lock(name string) (io.Closer, error)
	// Free returns the number of bytes available to an unprivileged writer on the volume of dir, or math.MaxInt64
	// if the volume does not report it.
	Free(dir string) (int64, error)
	// Memory returns the number of bytes of memory available to this process and the OS page cache together. It
	// returns 0 if that is unknown or files are not cached.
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
	// WriteBack hints that [off, off+n) should be written to disk soon, so that a later sync has little to do. It
	// makes nothing durable, may do nothing, and may block if the disk is busy. The next sync reports any error.
	WriteBack(off, n int64)
	// ReadAhead hints that [off, off+n) will be read soon and should be loaded into memory. It may do nothing, and
	// blocks only if the disk is busy. The later read reports any error.
	ReadAhead(off, n int64)
	Truncate(size int64) error
	// Allocate reserves space for all of [off, off+n) or none of it. The file grows to off+n if it was smaller. If
	// the file system cannot preallocate, Allocate appends zeros and syncs them.
	Allocate(off, n int64) error
	Size() (int64, error)
}

// Info describes a directory entry.
type Info struct {
	Size int64
	Dir  bool
}

var (
	// ErrNoSpace means that the volume is full (ENOSPC) or over quota (EDQUOT).
	ErrNoSpace = errors.New("vfs: no space left on the volume; free space or enlarge it")
	// ErrLocked means that the lock is already held.
	ErrLocked = errors.New("vfs: locked by another holder")
)

// MakeDir durably creates dir and any missing parents. It also syncs the directory entry of the deepest directory
// that already exists, because the process that created it may have been killed before doing so.
func MakeDir(fsys FS, dir string) error {
	if isOS(fsys) {
		dir = filename.ToPortable(dir)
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
		// Ignore permission errors from syncing the ancestors. An ancestor inside a directory that this process
		// cannot read was created by someone else, who is responsible for syncing it.
		if err := makeDir(fsys, parent); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	if err := fsys.MkdirAll(dir); err != nil {
		if missing != nil && errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("%s is a link to a directory that does not exist; is its volume mounted? %w", dir, err)
		}
		return err
	}
	err := fsys.SyncDir(parent)
	if errors.Is(err, fs.ErrPermission) {
		// The parent cannot be opened for syncing, as with mode 0711, so sync dir itself. If dir is new, a
		// journaling file system writes the parent's entry along with dir. If dir already existed, syncing that
		// entry was up to whoever created it.
		err = fsys.SyncDir(dir)
	}
	return err
}

// ErrExhausted means that no file descriptor or memory was available for an operation. The operation had no effect
// and can be retried. The error text names the limit and explains how to raise it.
var ErrExhausted = errors.New("vfs: no file descriptor or memory left")

// Lacking reports whether err is ErrNoSpace or ErrExhausted, a resource shortage that may be temporary. A write,
// open or create that fails this way may be retried. A failed sync is always final.
func Lacking(err error) (isResourceShortage bool) {
	return errors.Is(err, ErrNoSpace) || errors.Is(err, ErrExhausted)
}

// An exhaustedError is an ErrExhausted with its cause.
type exhaustedError struct {
	advice string
	cause  error
}

func (e *exhaustedError) Error() string        { return fmt.Sprintf("vfs: %s (%v)", e.advice, e.cause) }
func (e *exhaustedError) Is(target error) bool { return target == ErrExhausted }
func (e *exhaustedError) Unwrap() error        { return e.cause }

// osError wraps err in ErrNoSpace or ErrExhausted if it indicates such a condition. Other errors are returned
// unchanged.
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
