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
	// busyTries is the number of attempts to open or rename a file that another program is using. Together they
	// take about a second.
	busyTries = 100
	// removeTries is the number of attempts to remove a file that another program is using. It is low because a
	// program that copies a checkpoint may keep many tables open for a long time, and callers retry failed removals
	// later.
	removeTries = 10
)

// retryWhileBusy runs call up to tries times, for as long as isBusy attributes its error to another program.
func retryWhileBusy(tries int, isBusy func(error) bool, call func() error) error {
	err := call()
	for ; tries > 1 && isBusy(err); tries-- {
		time.Sleep(busyPause)
		err = call()
	}
	return err
}

// isInUse reports whether err may mean that another program has the file open. This includes "access denied", which
// Windows returns for replacing an open file and for a directory that contains an open file.
func isInUse(err error) bool {
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
}

// openFile opens a file in a mode that lets others rename and remove it, which os.OpenFile does not. Windows
// applies the sharing mode to all hard links, so otherwise a checkpoint could not be deleted while its node runs.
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
	wide, err := toUTF16Path(name)
	if err != nil {
		return windows.InvalidHandle, err
	}
	var access uint32 = windows.GENERIC_READ
	var disposition uint32 = windows.OPEN_EXISTING
	if flag&os.O_RDWR != 0 {
		access |= windows.GENERIC_WRITE
	}
	if flag&os.O_CREATE != 0 {
		disposition = windows.OPEN_ALWAYS // CREATE_ALWAYS would refuse a hidden file.
	}
	// Windows reports "access denied" for a file that is about to be deleted, which is worth a retry. It reports
	// the same for a read-only file or another user's file, which is not. To tell them apart, read the file's
	// attributes, which fails for a file that is being deleted.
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

// renameWriteThrough renames a file and writes the change through to disk, because Windows cannot sync a directory.
func renameWriteThrough(oldname, newname string) error {
	if isRenameBetweenFileAndDir(oldname, newname) {
		return syscall.EEXIST
	}
	from, err := toUTF16Path(oldname)
	if err != nil {
		return err
	}
	to, err := toUTF16Path(newname)
	if err != nil {
		return err
	}
	return retryWhileBusy(busyTries, isInUse, func() error {
		return windows.MoveFileEx(from, to, windows.MOVEFILE_REPLACE_EXISTING|windows.MOVEFILE_WRITE_THROUGH)
	})
}

// isRenameBetweenFileAndDir reports whether a rename would replace a file with a directory, which only Windows allows, or a
// directory with a file.
func isRenameBetweenFileAndDir(oldname, newname string) bool {
	target, err := os.Lstat(newname)
	if err != nil {
		return false
	}
	source, err := os.Lstat(oldname)
	return err == nil && source.IsDir() != target.IsDir()
}

// longNameLength is the length at which Windows may start rejecting names without the \\?\ prefix.
const longNameLength = 248

// toUTF16Path converts name to UTF-16 for Windows system calls, adding the long-path prefix if necessary.
func toUTF16Path(name string) (*uint16, error) {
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
