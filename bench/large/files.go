package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// forEachFile visits the files below dir. It ignores errors, because a running node may delete any file.
func forEachFile(dir string, visit func(name string, info fs.FileInfo)) {
	_ = filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			visit(name, info)
		}
		return nil
	})
}

// directoryGB returns the total size of the files below dir.
func directoryGB(dir string) (size float64) {
	forEachFile(dir, func(_ string, info fs.FileInfo) { size += float64(info.Size()) / 1e9 })
	return size
}

// evictIdleFiles takes the files below dir out of the page cache, unless they were written within minAge.
func evictIdleFiles(dir string, minAge time.Duration) {
	forEachFile(dir, func(name string, info fs.FileInfo) {
		if time.Since(info.ModTime()) < minAge {
			return
		}
		if f, err := os.Open(name); err == nil {
			evictFromPageCache(f)
			f.Close()
		}
	})
}
