package vfs

import (
	"errors"
	"fmt"
)

var zeros [256 << 10]byte

// writeZeros keeps space up to end where the file system cannot allocate any: what was
// written is there. What the file has stays as it is.
//
// Network file systems tell of a full volume when they sync. So the zeros are synced, and
// before them what was written earlier: that this fails is no want of space for zeros.
func (f *osFile) writeZeros(end int64) error {
	size, err := f.Size()
	if err != nil || size >= end {
		return err
	}
	if size > 0 {
		if err := f.file.Sync(); err != nil {
			return fmt.Errorf("vfs: syncing what was written before: %v", err)
		}
	}
	for at := size; err == nil && at < end; {
		var n int
		n, err = f.file.WriteAt(zeros[:min(int64(len(zeros)), end-at)], at)
		at += int64(n)
	}
	if err == nil {
		err = f.file.Sync()
	}
	if err != nil {
		err = errors.Join(err, f.file.Truncate(size)) // others need the space
	}
	return err
}
