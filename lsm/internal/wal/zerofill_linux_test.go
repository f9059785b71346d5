package wal

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// deviceBytes gives what the kernel has counted for this thread.
func deviceBytes(t *testing.T) (read, written int64) {
	text, _ := os.ReadFile("/proc/thread-self/io")
	_, rest, _ := strings.Cut(string(text), "\nread_bytes:")
	if _, err := fmt.Sscanf(rest, "%d\nwrite_bytes: %d", &read, &written); err != nil {
		t.Skip("the kernel does not count I/O")
	}
	return read, written
}

// TestSmallGroupsCostTheirPages: in a new segment, and in a recycled one that had a large write, a
// synced group makes few pages dirty and has none read.
func TestSmallGroupsCostTheirPages(t *testing.T) {
	t.Run("OS", func(t *testing.T) { smallGroupsCostTheirPages(t, vfs.OS) })
	t.Run("Faulty", func(t *testing.T) {
		smallGroupsCostTheirPages(t, vfs.Faulty(vfs.OS, func(vfs.Op) error { return nil }))
	})
}

func smallGroupsCostTheirPages(t *testing.T, fsys vfs.FS) {
	const ext4 = 0xef53
	dir := t.TempDir()
	var volume syscall.Statfs_t
	require.NoError(t, syscall.Statfs(dir, &volume))
	if volume.Type != ext4 || os.Getpagesize() != pageBytes {
		t.Skip("the bounds are those of ext4 with pages of 4 KiB")
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	w := aheadWriter(t, fsys, dir, 1<<20)
	check := func(segment string) {
		const groups = 40
		var reads, writes []int64
		for range groups {
			read, written := deviceBytes(t)
			require.NoError(t, w.Write(group1(strings.Repeat("v", 2*pageBytes))))
			require.NoError(t, w.Sync())
			nowRead, nowWritten := deviceBytes(t)
			reads, writes = append(reads, nowRead-read), append(writes, nowWritten-written)
		}
		// Some groups also pay for zeros, for the file system's own blocks, or for a page of the program.
		slices.Sort(reads)
		slices.Sort(writes)
		require.Less(t, writes[groups/2], int64(12*pageBytes), segment)
		require.Zero(t, reads[groups/2], segment)
	}
	check("new")

	dropFromPageCache(w.file, 0, 0)
	_, err := w.file.WriteAt(make([]byte, 1<<20), 0)
	require.NoError(t, err)
	require.NoError(t, w.file.Sync())
	require.NoError(t, w.Rotate(group1("")))
	w.ReleaseSegmentsBefore(2)
	require.NoError(t, w.Rotate(group1("")))
	check("recycled")
}
