package lsm

import (
	"errors"
	"sync/atomic"

	"example.com/kvstore/lsm/vfs"
)

// errColdMoved keeps new tables in the main directory, because the next Open would not find them in the cold one.
var errColdMoved = errors.New("the cold directory was moved or replaced, and gets no new tables; put it back, or restart with its new path")

// A coldPin holds the cold directory, once that exists, so that the tree changes no copy that takes its path.
type coldPin struct{ dir atomic.Pointer[vfs.PinnedDir] }

func (p *coldPin) isMoved() bool {
	dir := p.dir.Load()
	return dir != nil && (*dir).IsMoved()
}

func (p *coldPin) release() {
	if dir := p.dir.Swap(nil); dir != nil {
		_ = (*dir).Close() // Nothing was written through this descriptor.
	}
}

// pinDir pins the directory that now has the cold directory's path, and reports whether that has replaced a descriptor.
func (c *coldTier) pinDir() (replaced bool, err error) {
	_, dir, err := vfs.Pin(c.unauditedFS, c.dir)
	if err != nil {
		return false, err
	}
	old := c.pin.dir.Swap(&dir)
	if old == nil || *old == dir {
		return false, nil
	}
	_ = (*old).Close() // Nothing was written through this descriptor.
	return true, nil
}

// listDir returns an error if the cold directory cannot be listed. A descriptor does not survive the failure of its volume,
// so the tree then goes back to the path, where the volume may be mounted again. It does not if the main directory has moved too,
// because both paths may now lead to a copy.
func (c *coldTier) listDir() error {
	_, err := c.o.FS.List(c.dir)
	if err == nil || vfs.Lacking(err) || c.mainDir.IsMoved() {
		return err
	}
	if replaced, _ := c.pinDir(); replaced {
		_, err = c.o.FS.List(c.dir)
	}
	return err
}
