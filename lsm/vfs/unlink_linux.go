package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// Unlink is like Remove, but lets the caller free the file's space gradually. If nobody else can reach the contents,
// it returns the open file, which the caller may truncate and must close. Otherwise the file is nil. The engine
// detects this optional method by type assertion.
func (o osFS) Unlink(name string) (File, error) {
	if !isOnExtOrXFS(name) {
		return nil, o.Remove(name)
	}
	// A symbolic link is only removed, because its target may belong to someone else.
	f, err := openFile(nativePath(name), os.O_RDWR|unix.O_NOFOLLOW)
	if err != nil {
		return nil, o.Remove(name)
	}
	raw, rawErr := f.SyscallConn()
	err = o.Remove(name)
	if err != nil || rawErr != nil || !isOnlyReference(f.Fd()) {
		f.Close()
		return nil, err
	}
	return &osFile{file: f, raw: raw}, nil
}

// isOnExtOrXFS reports whether isOnlyReference can be trusted for the file. A FUSE or network file system may hide hard
// links and readers. An overlay may copy the whole file when it is opened for writing.
func isOnExtOrXFS(name string) bool {
	var volume unix.Statfs_t
	if err := unix.Statfs(nativePath(name), &volume); err != nil {
		return false
	}
	return volume.Type == unix.EXT4_SUPER_MAGIC || volume.Type == unix.XFS_SUPER_MAGIC
}

// isOnlyReference reports whether fd's file has neither a name nor another descriptor. A checkpoint has hard links to
// tables, and a backup program may still be reading one.
func isOnlyReference(fd uintptr) bool {
	var s unix.Stat_t
	if err := unix.Fstat(int(fd), &s); err != nil || s.Nlink > 0 {
		return false
	}
	// The kernel grants a write lease only if no other descriptor or mapping of the file exists.
	if _, err := unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}
