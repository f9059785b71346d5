package lsm

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"syscall"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

var (
	// ErrClosed is returned by every operation after Close. Nothing was written.
	ErrClosed = errors.New("lsm: the tree is closed")
	// ErrLocked means that another process or Tree has the directory open.
	ErrLocked = vfs.ErrLocked
	// ErrReadOnly means that a disk error keeps the tree from writing. The error wraps the cause. Reads continue.
	//
	// Writes resume once the disk works again. Only if the directory itself could not be synced or was replaced, or a
	// compaction has found corruption, must the tree be reopened. The message then says so.
	ErrReadOnly = errors.New("lsm: read-only after a disk error")
	// ErrUncertain means that the write-ahead log or the manifest failed during this write, so the next Open may or may
	// not find it. The error then also matches ErrReadOnly.
	//
	// Put and Delete write a second time, with a higher timestamp, if a stored record may hide their first write.
	// If the second write fails, they also return ErrUncertain. A read then shows whether the first write took
	// effect.
	ErrUncertain = errors.New("lsm: the outcome of the write is unknown")
	// ErrNoSpace means that the volume is full. Nothing was written. Writes succeed again once space is free.
	ErrNoSpace = vfs.ErrNoSpace
	// ErrExhausted means that a file operation ran out of descriptors or memory. Nothing was written or read, and
	// the call can be retried. The message names the limit and how to raise it.
	ErrExhausted = vfs.ErrExhausted
	// ErrOverloaded is returned by Submit when the write-ahead log cannot keep up, and by Ingest when compactions
	// cannot. Nothing was written. Try again later.
	ErrOverloaded = wal.ErrFull
	// ErrInvalid means that a record or an option is invalid. Nothing was written.
	ErrInvalid = errors.New("lsm: invalid argument")
	// ErrKeyTooLarge means that a key is longer than MaxKeyBytes. Nothing was written.
	ErrKeyTooLarge = fmt.Errorf("lsm: the key is longer than %d bytes", MaxKeyBytes)
	// ErrValueTooLarge means that a value is longer than MaxValueBytes. Nothing was written.
	ErrValueTooLarge = fmt.Errorf("lsm: the value is longer than %d bytes", MaxValueBytes)
	// ErrCorrupt is matched by every *CorruptError.
	ErrCorrupt = base.ErrCorrupt
	// ErrIncompatible means that the directory needs a newer version of this library.
	ErrIncompatible = base.ErrIncompatible
)

// A CorruptError describes where a file is corrupt and what was expected there.
type CorruptError = base.CorruptError

// An operation that runs short of space, file descriptors or memory before it has
// written anything is retried: see vfs.Lacking. Reads continue meanwhile, and writers
// get the error once the memtables or the log are full. A failed sync is never retried,
// even if it failed for lack of space. diskfault.go has the other errors that are retried.

// reportShortage records and logs that op has failed with a temporary error and will be retried.
func (t *Tree) reportShortage(op string, err error) {
	t.lastShortage.Store(&err)
	if isDiskFault(err) {
		t.faults.record(t.o.Logger, op, err)
		return
	}
	t.o.Logger.Warn("lsm: a "+op+" ran out of resources and will be retried", "error", err)
	notifyListener(t.o.Logger, t.o.Events.NoSpace, SpaceInfo{op, err})
}

// lastOutOfResourceError returns the error to report for the most recent temporary error: an ErrReadOnly for a disk
// error, an ErrExhausted for descriptors or memory, and otherwise an ErrNoSpace.
func (t *Tree) lastOutOfResourceError() error {
	last := t.lastShortage.Load()
	switch {
	case last == nil:
		return ErrNoSpace
	case errors.Is(*last, ErrExhausted):
		return *last
	case isDiskFault(*last):
		return newDiskFaultError(*last)
	}
	return noSpaceErrorFor(*last)
}

// noSpaceErrorFor returns ErrNoSpace. It adds the system's error if that is a quota or a limit on the size of files,
// since the volume then shows free space.
func noSpaceErrorFor(cause error) error {
	if errno, ok := errors.AsType[syscall.Errno](cause); ok && errno != syscall.ENOSPC {
		return fmt.Errorf("%w (%w)", ErrNoSpace, errno)
	}
	return ErrNoSpace
}

// flushBlockedError returns the error for callers that wait for a flush which has failed with a temporary error.
func (t *Tree) flushBlockedError() error {
	return fmt.Errorf("lsm: flushing a memtable: %w", t.lastOutOfResourceError())
}

// walFullError returns the error for new writes while the log waits for a temporary error to pass.
func (t *Tree) walFullError() error {
	if err := t.files.writeError(); err != nil {
		return err // The cause may have changed since the log began to wait.
	}
	err := t.lastOutOfResourceError()
	if isDiskFault(err) {
		return err
	}
	return fmt.Errorf("lsm: the log has no space for writes that were already accepted: %w", err)
}

// Refuses reports whether puts are currently refused, because the volume is full or the disk has failed.
func (t *Tree) Refuses() (refusingPuts bool) {
	return t.space.refusingPuts.Load() || t.logBlocked.Load() || t.failure() != nil
}

// A permanentError wraps the error that made the tree read-only. It never matches ErrNoSpace or ErrExhausted, so
// that callers do not retry.
type permanentError struct{ error }

func (f permanentError) Is(target error) bool {
	return target != ErrNoSpace && target != ErrExhausted && errors.Is(f.error, target)
}

func (f permanentError) As(target any) bool { return errors.As(f.error, target) }

// maxOpenTables returns how many tables to keep open, given Options.MaxOpenFiles and the process's descriptor
// limit. Zero means no limit for either. It leaves most descriptors to the program, its connections, and flushes,
// compactions and scans.
func maxOpenTables(configured, limit int) int {
	const (
		reserved  = 32
		divisor   = 4
		minTables = 4
	)
	configured = cmp.Or(configured, math.MaxInt)
	if limit == 0 {
		return configured
	}
	return min(configured, max((limit-reserved)/divisor, minTables))
}
