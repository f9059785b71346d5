package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// evictFileFromCache makes the page cache forget a file.
func evictFileFromCache(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil { // dirty pages would stay
		return err
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// unmapPages gives up this process's hold on the pages of the files of a
// directory that it has mapped. The mappings stay, and so do the changes in them.
func unmapPages(dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(maps)) {
		words := strings.Fields(line) // range, rights, offset, device, inode, path
		if len(words) != 6 || !strings.HasPrefix(words[5], dir+"/") || !strings.HasSuffix(words[1], "s") {
			continue
		}
		var from, to uintptr
		if _, err := fmt.Sscanf(words[0], "%x-%x", &from, &to); err != nil {
			return err
		}
		if _, _, e := unix.Syscall(unix.SYS_MADVISE, from, to-from, unix.MADV_DONTNEED); e != 0 {
			return fmt.Errorf("madvise %s: %w", words[5], e)
		}
	}
	return nil
}

// syncData makes what was written to a file durable.
func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

// diskBytes gives the space that the files of a directory take up, and those that
// are not logs.
func diskBytes(dir string, logs []string) (all, tables uint64) {
	eachFile(dir, func(path string, info fs.FileInfo) error {
		stat, ok := info.Sys().(*syscall.Stat_t)
		if !ok {
			return nil
		}
		n := uint64(stat.Blocks) * 512
		all += n
		if !isLog(path, logs) {
			tables += n
		}
		return nil
	})
	return all, tables
}
