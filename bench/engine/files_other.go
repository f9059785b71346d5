//go:build !linux

package main

import (
	"errors"
	"io/fs"
	"os"
)

// On this platform, files cannot be evicted from the page cache, and file sizes approximate the allocated disk
// space.

func evictFileFromCache(string) error { return errors.ErrUnsupported }
func unmapPages(string) error         { return errors.ErrUnsupported }
func syncData(f *os.File) error       { return f.Sync() }

func diskBytes(dir string, logs []string) (all, tables uint64) {
	eachFile(dir, func(path string, info fs.FileInfo) error {
		all += uint64(info.Size())
		if !isLog(path, logs) {
			tables += uint64(info.Size())
		}
		return nil
	})
	return all, tables
}
