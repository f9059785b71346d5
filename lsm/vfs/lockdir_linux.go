package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// lockDir takes a record lock, because the program itself or flock(1) may hold a BSD lock on the directory. A directory
// cannot be opened for writing, which an exclusive record lock requires. So lockDir takes a shared one, and then checks
// that it is the only holder.
func lockDir(dir *os.File) error {
	if err := unix.FcntlFlock(dir.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
		return err
	}
	conflict := unix.Flock_t{Type: unix.F_WRLCK}
	err := unix.FcntlFlock(dir.Fd(), unix.F_OFD_GETLK, &conflict)
	if err == nil && conflict.Type != unix.F_UNLCK {
		err = ErrLocked
	}
	if err != nil {
		_ = unlockDir(dir) // The caller closes dir, which also releases the lock.
	}
	return err
}

func unlockDir(dir *os.File) error {
	return unix.FcntlFlock(dir.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK})
}
