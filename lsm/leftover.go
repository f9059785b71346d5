package lsm

import (
	"errors"
	"io/fs"
	"slices"
	"sync"
)

// Removing an obsolete file can fail for a while. On Windows it fails while another program has the file open, even
// through a hard link in a checkpoint. That only wastes space, so it never makes the tree read-only. samplingLoop
// and Close retry, and the next Open removes what remains.

// leftoverFiles lists the obsolete files that could not be removed.
type leftoverFiles struct {
	sync.Mutex
	names []string
}

// removeOrRetryLater removes an obsolete file, or queues it for a retry. The file name must never be reused.
func (t *Tree) removeOrRetryLater(name string) {
	err := t.files.remove(name)
	if isRemovedOrMissing(err) {
		return
	}
	t.leftovers.Lock()
	first := len(t.leftovers.names) == 0
	t.leftovers.names = append(t.leftovers.names, name)
	t.leftovers.Unlock()
	if first {
		t.o.Logger.Warn("lsm: files that are no longer needed cannot be removed now, and use disk space until they can be", "error", err)
	}
}

// removeLeftovers retries the file removals that failed earlier.
func (t *Tree) removeLeftovers() {
	t.leftovers.Lock()
	names := slices.Clone(t.leftovers.names)
	t.leftovers.Unlock()
	gone := map[string]bool{}
	for _, name := range names {
		gone[name] = isRemovedOrMissing(t.files.remove(name))
	}
	t.leftovers.Lock()
	defer t.leftovers.Unlock()
	t.leftovers.names = slices.DeleteFunc(t.leftovers.names, func(name string) bool { return gone[name] })
}

// isRemovedOrMissing reports whether a file is gone after a Remove that has returned err.
func isRemovedOrMissing(err error) bool { return err == nil || errors.Is(err, fs.ErrNotExist) }
