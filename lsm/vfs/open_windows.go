package vfs

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/windows"
)

// This file opens, renames and removes files while other programs use them. A virus scanner or an
// indexer opens each new file for a moment, and Windows refuses these calls meanwhile.

const (
	busyPause = 10 * time.Millisecond
	// busyTries makes an open or a rename wait for about a second.
	busyTries = 100
	// removeTries is lower, since a program that copies a checkpoint may keep many tables open for
	// long, and whoever removes files tries again later.
	removeTries = 10
)

// retryWhileBusy repeats a call as long as another program may be the cause of its error.
func retryWhileBusy(tries int, isBusy func(error) bool, call func() error) error {
	err := call()
	for ; tries > 1 && isBusy(err); tries-- {
		time.Sleep(busyPause)
		err = call()
	}
	return err
}

// isInUse counts a denied access too. That is what Windows says of a file that is to be replaced
// while it is open, and of a directory with an open file.
func isInUse(err error) bool {
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
}

// openFile lets others rename and remove the file, which os.OpenFile does not. Windows applies that
// to all hard links, so a checkpoint could otherwise not be deleted while its node runs.
func openFile(name string, flag int) (*os.File, error) {
	handle, err := openHandle(name, flag)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	f := os.NewFile(uintptr(handle), name)
	if flag&os.O_TRUNC == 0 {
		return f, nil
	}
	if err := f.Truncate(0); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func openHandle(name string, flag int) (handle windows.Handle, err error) {
	wide, err := wideName(name)
	if err != nil {
		return windows.InvalidHandle, err
	}
	var access, disposition uint32 = windows.GENERIC_READ, windows.OPEN_EXISTING
	if flag&os.O_RDWR != 0 {
		access |= windows.GENERIC_WRITE
	}
	if flag&os.O_CREATE != 0 {
		disposition = windows.OPEN_ALWAYS // CREATE_ALWAYS would refuse a hidden file.
	}
	// A file that is read-only or somebody else's stays so. One whose removal is pending tells no attributes.
	isBusy := func(err error) bool {
		if errors.Is(err, windows.ERROR_ACCESS_DENIED) {
			_, err = windows.GetFileAttributes(wide)
		}
		return isInUse(err)
	}
	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	err = retryWhileBusy(busyTries, isBusy, func() (err error) {
		handle, err = windows.CreateFile(wide, access, share, nil, disposition, windows.FILE_ATTRIBUTE_NORMAL, 0)
		return err
	})
	return handle, err
}

func removeFile(name string) error {
	return retryWhileBusy(removeTries, isInUse, func() error { return os.Remove(name) })
}

func renameFile(oldname, newname string) error {
	if err := renameWriteThrough(oldname, newname); err != nil {
		return &os.LinkError{Op: "rename", Old: oldname, New: newname, Err: err}
	}
	return nil
}

// renameWriteThrough asks for the new name to be written through to the disk, since Windows cannot sync a directory.
func renameWriteThrough(oldname, newname string) error {
	if replacesOtherKind(oldname, newname) {
		return syscall.EEXIST
	}
	from, err := wideName(oldname)
	if err != nil {
		return err
	}
	to, err := wideName(newname)
	if err != nil {
		return err
	}
	return retryWhileBusy(busyTries, isInUse, func() error {
		return windows.MoveFileEx(from, to, windows.MOVEFILE_REPLACE_EXISTING|windows.MOVEFILE_WRITE_THROUGH)
	})
}

// replacesOtherKind reports whether a directory would take the place of a file, which only Windows
// allows, or a file that of a directory.
func replacesOtherKind(oldname, newname string) bool {
	target, err := os.Lstat(newname)
	if err != nil {
		return false
	}
	source, err := os.Lstat(oldname)
	return err == nil && source.IsDir() != target.IsDir()
}

// longNameLength is the length from which Windows may refuse a name that lacks the prefix \\?\.
const longNameLength = 248

// wideName gives a name as the calls of Windows take it, however long it is.
func wideName(name string) (*uint16, error) {
	full, err := windows.FullPath(name)
	switch {
	case err != nil || len(full) < longNameLength || strings.HasPrefix(full, `\\?\`) || strings.HasPrefix(full, `\\.\`):
	case strings.HasPrefix(full, `\\`):
		name = `\\?\UNC` + full[1:]
	default:
		name = `\\?\` + full
	}
	return windows.UTF16PtrFromString(name)
}
