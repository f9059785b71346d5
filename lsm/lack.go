package lsm

import (
	"cmp"
	"errors"
	"fmt"
	"math"
)

// An operation that runs short of space, file descriptors or memory before it has
// written anything is retried: see vfs.Lacking. Reads continue meanwhile, and writers
// get the error once the memtables or the log are full. A failed sync is never retried,
// even if it failed for lack of space.

// lacks reports that op hit a shortage and will be retried.
func (t *Tree) lacks(op string, err error) {
	t.lack.Store(&err)
	t.o.Logger.Warn("lsm: a "+op+" has to wait, and is tried again", "error", err)
	tell(t.o.Logger, t.o.Events.NoSpace, SpaceInfo{op, err})
}

// lacking returns the shortage to report to writers.
func (t *Tree) lacking() error {
	if err := t.lack.Load(); err != nil && errors.Is(*err, ErrExhausted) {
		return *err
	}
	return ErrNoSpace
}

// notFlushed is the error for callers that need a memtable to be flushed.
func (t *Tree) notFlushed() error { return fmt.Errorf("lsm: flushing a memtable: %w", t.lacking()) }

// logFull is the error for writers while a lazy log waits: see waitForSpace.
func (t *Tree) logFull() error {
	return fmt.Errorf("lsm: the log has no room for what was accepted before: %w", t.lacking())
}

// Refuses reports whether values are refused now: the volume is full, or writing has ended.
func (t *Tree) Refuses() bool {
	return t.space.tight.Load() || t.refusing.Load() || t.failure() != nil
}

// A final error has ended all writing. It is not retryable, even if its cause was a
// shortage.
type final struct{ error }

func (f final) Is(target error) bool {
	return target != ErrNoSpace && target != ErrExhausted && errors.Is(f.error, target)
}

func (f final) As(target any) bool { return errors.As(f.error, target) }

// openFiles returns how many tables to keep open, given MaxOpenFiles (most; 0: not set) and the
// process's descriptor limit (0: none). It leaves most descriptors to the program, its
// connections, and flushes, compactions and scans.
func openFiles(most, limit int) int {
	const others, share, least = 32, 4, 4
	most = cmp.Or(most, math.MaxInt)
	if limit == 0 {
		return most
	}
	return min(most, max((limit-others)/share, least))
}
