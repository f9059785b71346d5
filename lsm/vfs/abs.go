package vfs

import (
	"os"
	"path/filepath"
	"strings"

	"example.com/kvstore/internal/base/filename"
)

// Abs gives a name that goes on meaning what name means now when the process changes its working
// directory. Only names of OS depend on that, also behind Faulty and Windows. Those of other file
// systems are given as they are, and so is "". A name whose full path the process may not follow stays relative.
//
// On Windows a name of OS is also spelled for FS and package path: with slashes, but for a network share,
// as in N:/kv/data and \\server\share/kv/data.
func Abs(fsys FS, name string) string {
	if name == "" || !isOS(fsys) {
		return name
	}
	if filepath.IsAbs(name) {
		return filename.Portable(name)
	}
	full, err := fullName(name)
	if err != nil {
		return filename.Portable(name)
	}
	return filename.Portable(full)
}

func fullName(name string) (string, error) {
	if filepath.VolumeName(name) != "" || strings.HasPrefix(filepath.ToSlash(name), "/") {
		return filepath.Abs(name) // on Windows it lacks only a drive, or only a directory
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	// The shell's name of the directory may lead through a link, which has another parent and may be changed.
	dir, err = filepath.EvalSymlinks(dir)
	return filepath.Join(dir, name), err
}

func isOS(fsys FS) bool {
	switch f := fsys.(type) {
	case *faultyFS:
		return isOS(f.fs)
	case *windowsFS:
		return isOS(f.FS)
	}
	_, is := fsys.(osFS)
	return is
}
