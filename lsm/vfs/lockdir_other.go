//go:build !linux

package vfs

import "os"

func lockDir(dir *os.File) error { return lockFile(dir) }

func unlockDir(dir *os.File) error { return unlockFile(dir) }
