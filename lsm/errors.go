package lsm

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

var (
	// ErrClosed is what every operation gives after Close. Nothing was written.
	ErrClosed = errors.New("lsm: the tree is closed")
	// ErrLocked says that another process, or another Tree, has the directory.
	ErrLocked = vfs.ErrLocked
	// ErrReadOnly says that an earlier write or sync failed, or background work
	// did. Reads go on; writes need a new Open once the disk is well. The cause is wrapped.
	ErrReadOnly = errors.New("lsm: no more writes after a failure; reopen the tree once the disk is well")
	// ErrUncertain says that the log failed under this very write: it may be found
	// there at the next Open, or not. The error is an ErrReadOnly too. From Put and
	// Delete it may also wrap what refused the second attempt at a write, under a
	// higher stamp: then the first attempt was written, and what the key shows is
	// read as ever.
	ErrUncertain = errors.New("lsm: the outcome of the write is unknown")
	// ErrNoSpace says that the volume is full. Nothing was written; writes
	// succeed again once there is room.
	ErrNoSpace = vfs.ErrNoSpace
	// ErrExhausted says that no file descriptor, or no memory, was left for a file. Nothing
	// was written, or read; it succeeds again once there is some. The text says which
	// limit was met and how to raise it.
	ErrExhausted = vfs.ErrExhausted
	// ErrOverloaded is what Submit gives when the log cannot keep up, and Ingest when
	// compaction cannot. Nothing was written; try again later.
	ErrOverloaded = wal.ErrFull
	// ErrInvalid says that a record or an option makes no sense. Nothing was written.
	ErrInvalid = errors.New("lsm: invalid argument")
	// ErrKeyTooLarge and ErrValueTooLarge say that a record is beyond
	// MaxKeyBytes or MaxValueBytes. Nothing was written.
	ErrKeyTooLarge   = fmt.Errorf("lsm: the key is longer than %d bytes", MaxKeyBytes)
	ErrValueTooLarge = fmt.Errorf("lsm: the value is longer than %d bytes", MaxValueBytes)
	// ErrCorrupt is matched by every *CorruptError.
	ErrCorrupt = base.ErrCorrupt
	// ErrIncompatible says that the directory needs a newer version of this library.
	ErrIncompatible = base.ErrIncompatible
)

// A CorruptError says which bytes are damaged and why they cannot be right.
type CorruptError = base.CorruptError

// An operation that runs short of space, file descriptors or memory before it has
// written anything is retried: see vfs.Lacking. Reads continue meanwhile, and writers
// get the error once the memtables or the log are full. A failed sync is never retried,
// even if it failed for lack of space.

// reportShortage reports that op hit a shortage and will be retried.
func (t *Tree) reportShortage(op string, err error) {
	t.lastShortage.Store(&err)
	t.o.Logger.Warn("lsm: a "+op+" has to wait, and is tried again", "error", err)
	notifyListener(t.o.Logger, t.o.Events.NoSpace, SpaceInfo{op, err})
}

// lastShortageError returns the shortage to report to writers.
func (t *Tree) lastShortageError() error {
	if err := t.lastShortage.Load(); err != nil && errors.Is(*err, ErrExhausted) {
		return *err
	}
	return ErrNoSpace
}

// flushBlockedError is the error for callers that need a memtable to be flushed.
func (t *Tree) flushBlockedError() error {
	return fmt.Errorf("lsm: flushing a memtable: %w", t.lastShortageError())
}

// logFullError is the error for writers while a lazy log waits: see retryUntilSpace.
func (t *Tree) logFullError() error {
	return fmt.Errorf("lsm: the log has no room for what was accepted before: %w", t.lastShortageError())
}

// Refuses reports whether values are refused now: the volume is full, or writing has ended.
func (t *Tree) Refuses() bool {
	return t.space.refusingPuts.Load() || t.logBlocked.Load() || t.failure() != nil
}

// A permanentError error has ended all writing. It is not retryable, even if its cause was a
// shortage.
type permanentError struct{ error }

func (f permanentError) Is(target error) bool {
	return target != ErrNoSpace && target != ErrExhausted && errors.Is(f.error, target)
}

func (f permanentError) As(target any) bool { return errors.As(f.error, target) }

// maxOpenTables returns how many tables to keep open, given MaxOpenFiles (most; 0: not set) and the
// process's descriptor limit (0: none). It leaves most descriptors to the program, its
// connections, and flushes, compactions and scans.
func maxOpenTables(configured, limit int) int {
	const others, share, least = 32, 4, 4
	configured = cmp.Or(configured, math.MaxInt)
	if limit == 0 {
		return configured
	}
	return min(configured, max((limit-others)/share, least))
}
