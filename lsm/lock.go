package lsm

import (
	"errors"
	"fmt"
	"io"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// lockDirectory takes the lock file of dir. Where possible it also locks the directory itself, because anyone who
// deletes the lock file can create and lock a new one.
func lockDirectory(fsys vfs.FS, dir string) (io.Closer, error) {
	name := path.Join(dir, base.LockName)
	lock, err := fsys.Lock(name)
	if err != nil {
		return nil, fmt.Errorf("lsm: locking %s: %w", dir, err)
	}
	if l, ok := lock.(interface{ LockDir(string) error }); ok {
		if err := l.LockDir(name); err != nil {
			// The directory's holder has lost its lock file, and locks a new one only if it finds none.
			_ = fsys.Remove(name)
			return nil, errors.Join(fmt.Errorf("lsm: locking %s: %w", dir, err), lock.Close())
		}
	}
	return lock, nil
}
