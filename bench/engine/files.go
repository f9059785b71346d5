package main

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// eachFile calls visit for each regular file under dir. It skips files that are deleted during the walk.
func eachFile(dir string, visit func(path string, info fs.FileInfo) error) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		return visit(path, info)
	})
}

// isLog reports whether path ends in one of the suffixes.
func isLog(path string, suffixes []string) bool {
	return slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(path, suffix) })
}

// evictDirFromCache removes the files under dir from the page cache, even if this process has them open or mapped.
func evictDirFromCache(dir string) error {
	if err := unmapPages(dir); err != nil {
		return err
	}
	return eachFile(dir, func(path string, _ fs.FileInfo) error { return evictFileFromCache(path) })
}

// warmPageCache brings the files of a directory into the page cache.
func warmPageCache(dir string) error {
	return eachFile(dir, func(path string, _ fs.FileInfo) error {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(struct{ io.Writer }{io.Discard}, f)
		return err
	})
}

// copyFiles copies a directory, preserving holes in sparse files. It syncs the copy, so that no writeback disturbs
// the measurement.
func copyFiles(to, from string) error {
	return eachFile(from, func(path string, info fs.FileInfo) error {
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		target := filepath.Join(to, rel)
		if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
			return err
		}
		src, err := os.Open(path)
		if err != nil {
			return err
		}
		defer src.Close()
		dst, err := os.OpenFile(target, os.O_RDWR|os.O_CREATE|os.O_TRUNC, info.Mode().Perm())
		if err != nil {
			return err
		}
		err = copySparse(dst, src)
		return errors.Join(err, dst.Truncate(info.Size()), dst.Sync(), dst.Close())
	})
}

// copySparse copies src to dst, skipping 1 MiB blocks that contain only zeros.
func copySparse(dst io.WriterAt, src io.ReaderAt) error {
	buf := make([]byte, 1<<20)
	zero := make([]byte, len(buf))
	for off := int64(0); ; off += int64(len(buf)) {
		n, err := src.ReadAt(buf, off)
		if string(buf[:n]) != string(zero[:n]) {
			if _, err := dst.WriteAt(buf[:n], off); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
