package rig

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// A dataset is the data that the demo stores: the files below a directory, or generated keys.
type dataset struct {
	entries []trackedKey
	// skipped counts the files that exceed the size limit.
	skipped int
}

// totalBytes adds up the sizes of the entries' files.
func totalBytes(entries []trackedKey) (sum int64) {
	for i := range entries {
		sum += entries[i].bytes
	}
	return sum
}

// collectFiles lists up to limit files below root, or all if limit is 0. It skips files larger than maxFile bytes.
// It follows symbolic links to files, but a link to a directory only if it is root itself.
func collectFiles(root string, maxFile int64, limit int) (*dataset, error) {
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	c := &dataset{}
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := os.Stat(path)
		switch {
		case err != nil:
			return err
		case !info.Mode().IsRegular():
			return nil
		case info.Size() > maxFile:
			c.skipped++
			return nil
		}
		key, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		c.entries = append(c.entries, trackedKey{key: filepath.ToSlash(key), path: path, bytes: info.Size()})
		if limit > 0 && len(c.entries) == limit {
			return fs.SkipAll
		}
		return nil
	})
	if err == nil && len(c.entries) == 0 {
		err = fmt.Errorf("no files of at most %d bytes below %s; choose another -src or -max-file", maxFile, root)
	}
	return c, err
}
