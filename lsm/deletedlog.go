package lsm

import (
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
)

// A write to a deleted file succeeds, and so does its sync. Each commit therefore checks, before it acknowledges anything,
// that the WAL still has a name. If it has none, the fileGuard saves the tree's data at once, and the commit group is
// written again to the new WAL. Its writers notice only the delay, unless the data cannot be saved.

var errLogDeleted = errors.New("the log was deleted")

// rewriteIfLogDeleted returns nil once the commit group, which was just persisted, is in a WAL that has a name.
func rewriteIfLogDeleted(t *Tree, g wal.CommitGroup) error {
	if len(g.Entries) == 0 || !t.log.IsDeleted() {
		return nil
	}
	t.files.deletedSegment.Store(t.log.Segment())
	if t.o.Sync.async && slices.ContainsFunc(g.Entries, func(e wal.Entry) bool { return !e.Sync }) {
		// The repair flushes these records, which are in a memtable already. Logging them again could break invariant I5.
		select {
		case t.files.requests <- make(chan struct{}):
		default:
		}
		return deletedLogError(t)
	}
	awaitFileCheck(t)
	if err := t.failure(); err != nil {
		return err
	}
	if t.files.writeError() != nil || t.log.IsDeleted() {
		return deletedLogError(t)
	}
	if err := t.persistGroup(g); err != nil {
		return err
	}
	if t.log.IsDeleted() {
		return deletedLogError(t)
	}
	return nil
}

// awaitFileCheck has the fileGuard check the files now, and waits until it has done so or the tree has failed.
func awaitFileCheck(t *Tree) {
	checked := make(chan struct{})
	requests := t.files.requests
	for {
		select {
		case requests <- checked:
			requests = nil
		case <-t.rotationSignal:
			// A repair needs a rotation, which only the committing goroutine can do.
			_ = t.rotateIfDue() // Whoever has asked for it gets the error.
		case <-checked:
			return
		case <-t.failed:
			return
		}
	}
}

// deletedLogError returns the temporary error for writers whose commit group is only in a deleted WAL. The outcome is
// unknown, because a copy of that file may have the group.
func deletedLogError(t *Tree) error {
	refusal := t.files.writeError()
	if refusal == nil {
		refusal = &diskFaultError{base.Unwritable(fmt.Errorf("%s: %w", t.dir, errLogDeleted))}
	}
	return fmt.Errorf("%w: %w", ErrUncertain, refusal)
}
