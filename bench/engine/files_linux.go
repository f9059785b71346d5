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

// evictFileFromCache removes a file from the page cache.
func evictFileFromCache(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	// Sync first, because the kernel does not evict dirty pages.
	if err := f.Sync(); err != nil {
		return err
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// unmapPages releases the pages of this process's shared mappings of files under dir, so that the pages can be
// evicted. The mappings remain valid, and no changes are lost.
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
		// The fields are the address range, permissions, offset, device, inode and path.
		words := strings.Fields(line)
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

// diskBytes returns the disk space allocated to the files under dir, in total and excluding logs.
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
