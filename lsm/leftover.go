package lsm

import (
	"errors"
	"io/fs"
	"slices"
	"sync"
)

// A file that nobody needs may be impossible to remove for a while. On Windows it is enough that another
// program has it open, also through its hard link in a checkpoint. That costs only space, so it never
// ends writing: each survey and Close try again, and the next Open finds what is left.

// leftoverFiles are the files that could not be removed.
type leftoverFiles struct {
	sync.Mutex
	names []string
}

// removeOrRetryLater removes a file that nobody needs, now or later. Its name must never be used again.
func (t *Tree) removeOrRetryLater(name string) {
	err := t.o.FS.Remove(name)
	if isGone(err) {
		return
	}
	t.leftovers.Lock()
	first := len(t.leftovers.names) == 0
	t.leftovers.names = append(t.leftovers.names, name)
	t.leftovers.Unlock()
	if first {
		t.o.Logger.Warn("lsm: files that are no longer needed cannot be removed now, and keep their space until they can", "error", err)
	}
}

// removeLeftovers tries again what remove could not do.
func (t *Tree) removeLeftovers() {
	t.leftovers.Lock()
	names := slices.Clone(t.leftovers.names)
	t.leftovers.Unlock()
	gone := map[string]bool{}
	for _, name := range names {
		gone[name] = isGone(t.o.FS.Remove(name))
	}
	t.leftovers.Lock()
	defer t.leftovers.Unlock()
	t.leftovers.names = slices.DeleteFunc(t.leftovers.names, func(name string) bool { return gone[name] })
}

// isGone reports whether a file is gone after a Remove that has returned err.
func isGone(err error) bool { return err == nil || errors.Is(err, fs.ErrNotExist) }
