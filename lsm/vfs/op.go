package vfs

import (
	"errors"
	"fmt"
)

// Op is one operation on a file system or on one of its files.
type Op struct {
	Kind Kind
	// Name is the path of the file or directory. For an open file, it is the path used to open it.
	Name string
	// To is the new name for OpRename and OpLink.
	To string
	// Off and Len are the byte range for OpRead, OpWrite and OpAllocate. For OpTruncate, Len is the new size.
	Off, Len int64
	// N is the operation's sequence number, starting at 0.
	N uint64
}

func (o Op) String() string {
	s := fmt.Sprintf("#%d %s %s", o.N, o.Kind, o.Name)
	switch o.Kind {
	case OpRename, OpLink:
		s += " to " + o.To
	case OpRead, OpWrite, OpAllocate:
		s += fmt.Sprintf(" [%d, %d)", o.Off, o.Off+o.Len)
	case OpTruncate:
		s += fmt.Sprintf(" to %d", o.Len)
	}
	return s
}

// Kind is the type of an operation.
type Kind uint8

const (
	OpCreate Kind = iota
	OpOpen
	OpOpenReadWrite
	OpRemove
	OpRename
	OpLink
	OpMkdirAll
	OpSyncDir
	OpList
	OpStat
	OpLock
	OpFree
	OpRead
	OpWrite
	OpClose
	OpSync
	OpSyncData
	OpTruncate
	OpAllocate
	OpSize
	numKinds
)

var kindNames = [numKinds]string{"create", "open", "open read-write", "remove", "rename", "link", "mkdir",
	"sync directory", "list", "stat", "lock", "free", "read", "write", "close", "sync", "sync data", "truncate",
	"allocate", "size"}

func (k Kind) String() string {
	if k < numKinds {
		return kindNames[k]
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Changes reports whether an operation of this kind can affect the state of the disk after a power failure.
func (k Kind) Changes() (modifiesDisk bool) {
	switch k {
	case OpCreate, OpRemove, OpRename, OpLink, OpMkdirAll, OpLock, OpWrite, OpTruncate, OpAllocate:
		return true
	}
	return k.Syncs()
}

// Syncs reports whether an operation of this kind makes something durable.
func (k Kind) Syncs() bool { return k == OpSync || k == OpSyncData || k == OpSyncDir }

// ErrInjected is the underlying error of the faults that this package injects.
var ErrInjected = errors.New("vfs: injected fault")

// ErrLost, when returned by a hook, skips the operation but reports success. It simulates a lost write or a sync
// that does nothing. Operations that must produce a result, such as Open or ReadAt, fail with ErrLost instead.
var ErrLost = errors.New("vfs: lost operation")

// PartialError, when returned by a hook, makes a read or write transfer its first N bytes and then fail with Err.
type PartialError struct {
	N   int
	Err error
}

func (e *PartialError) Error() string {
	return fmt.Sprintf("vfs: stopped after %d bytes: %v", e.N, e.Err)
}
func (e *PartialError) Unwrap() error { return e.Err }

// MisdirectedError, when returned by a hook, redirects a write to offset Off in the same file. The write reports
// success.
type MisdirectedError struct{ Off int64 }

func (e *MisdirectedError) Error() string { return fmt.Sprintf("vfs: write misdirected to %d", e.Off) }

// SyncError, when returned by a hook, makes a sync fail with Err. If the underlying file system is a Mem, the
// failure has lasting effects. Later syncs do not save the file's unsynced data, and Pages selects whether reads
// still see that data. A failed SyncDir keeps failing permanently.
//
// On other file systems, or if the hook returns an ordinary error, the sync is skipped and nothing is lost.
type SyncError struct {
	Pages Pages
	Err   error
}

func (e *SyncError) Error() string {
	return fmt.Sprintf("vfs: sync failed, pages %s: %v", e.Pages, e.Err)
}
func (e *SyncError) Unwrap() error { return e.Err }
