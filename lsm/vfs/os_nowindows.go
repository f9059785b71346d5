//go:build !windows

package vfs

import "os"

func removeFile(name string) error { return os.Remove(name) }

func renameFile(oldname, newname string) error { return os.Rename(oldname, newname) }
