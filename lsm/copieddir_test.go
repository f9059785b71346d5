package lsm

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// replaceDirectory moves the directory db away, and puts one with the given files in its place.
func replaceDirectory(t *testing.T, disk vfs.FS, files map[string]string) {
	require.NoError(t, disk.Rename("db", "old"))
	writeFiles(t, disk, "db", files)
}

// TestDirectoryReplacedByCopy does each kind of work between the copy and the replacement, and after the replacement.
func TestDirectoryReplacedByCopy(t *testing.T) {
	works := []string{"nothing", "writes", "flush", "compaction"}
	for name, policy := range map[string]SyncPolicy{"always": SyncAlways, "every": SyncEvery(time.Second)} {
		for _, before := range works {
			for _, after := range works {
				for _, end := range []string{"power cut", "close"} {
					t.Run(fmt.Sprintf("%s/%s/%s/%s", name, before, after, end), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) { testReplacedByCopy(t, policy, before, after, end) })
					})
				}
			}
		}
	}
}

func testReplacedByCopy(t *testing.T, policy SyncPolicy, before, after, end string) {
	disk := vfs.NewMem(1)
	o := small(disk)
	o.Sync = policy
	tree := open(t, o)
	defer tree.Close()
	c := content{}
	do := func(work string) {
		if work != "nothing" {
			c = c.plus(fill(t, tree, len(c), 20))
		}
		switch work {
		case "flush":
			require.NoError(t, tree.Flush())
		case "compaction":
			require.NoError(t, tree.Compact(t.Context()))
		}
	}
	do("flush")
	do("writes")
	time.Sleep(fileCheckInterval + time.Second)
	files := readFiles(t, disk, "db")
	do(before)
	time.Sleep(fileCheckInterval)
	replaceDirectory(t, disk, files)
	do(after)
	if end == "close" {
		require.NoError(t, tree.Close())
	} else {
		time.Sleep(fileCheckInterval + time.Second)
		require.False(t, tree.Refuses())
	}
	reopened := open(t, small(disk.Strict()))
	defer reopened.Close()
	c.whole(t, "reopened", reopened)
}

// TestDirectoryReplacedDuringFlush holds a flush back until the tree has begun to save its data into the copy.
func TestDirectoryReplacedDuringFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var held atomic.Bool
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && isTable(op) && !held.Swap(true) {
				time.Sleep(2 * fileCheckInterval)
			}
			return nil
		}))
		o.MaxMemtables = 4
		tree := open(t, o)
		defer tree.Close()
		c := fill(t, tree, 0, 20)
		go tree.Flush()
		synctest.Wait()
		replaceDirectory(t, disk, readFiles(t, disk, "db"))
		c = c.plus(fill(t, tree, 20, 20))
		time.Sleep(2*fileCheckInterval + 2*retryAfter)
		reopened := open(t, small(disk.Strict()))
		defer reopened.Close()
		c.whole(t, "after a power cut", reopened)
	})
}

// TestCopyThatWasUsedIsForeign: a copy that another process has written to is left alone.
func TestCopyThatWasUsedIsForeign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		tree := open(t, small(disk))
		defer tree.Close()
		fill(t, tree, 0, 20)
		synctest.Wait()
		otherDisk := disk.Strict()
		other := open(t, small(otherDisk))
		fill(t, other, 100, 20)
		require.NoError(t, other.Close())
		for range 5 {
			fill(t, tree, 0, 20)
			require.NoError(t, tree.Flush())
		}
		time.Sleep(10 * time.Minute) // The compactions end.
		files := readFiles(t, otherDisk, "db")
		replaceDirectory(t, disk, files)
		time.Sleep(2 * fileCheckInterval)
		require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
		require.ErrorIs(t, tree.Close(), errDirForeign)
		require.Equal(t, files, readFiles(t, disk, "db"))
	})
}

// TestBackupIsLeftAlone puts a copy of the closed tree in the directory's place, and only then closes the tree.
func TestBackupIsLeftAlone(t *testing.T) {
	for _, pause := range []time.Duration{0, 2 * fileCheckInterval} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewMem(1)
			tree := open(t, small(disk))
			c := fill(t, tree, 0, 20)
			require.NoError(t, tree.Close())
			backup := readFiles(t, disk, "db")

			tree = open(t, small(disk))
			defer tree.Close()
			fill(t, tree, 20, 20)
			require.NoError(t, tree.Flush())
			synctest.Wait()
			replaceDirectory(t, disk, backup)
			time.Sleep(pause)
			require.ErrorIs(t, tree.Close(), errDirForeign)
			require.Equal(t, backup, readFiles(t, disk, "db"))

			restored := open(t, small(disk))
			defer restored.Close()
			c.whole(t, "restored", restored)
		})
	}
}

// TestCreatingAFileListsNoDirectory guards against a cost that grows with the square of the number of tables.
func TestCreatingAFileListsNoDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var listings atomic.Int64
		tree := open(t, small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpList {
				listings.Add(1)
			}
			return nil
		})))
		defer tree.Close()
		synctest.Wait()
		listings.Store(0)
		fill(t, tree, 0, 20)
		require.NoError(t, tree.Flush())
		require.Zero(t, listings.Load())
	})
}

// TestCheckpointIsForeign: a checkpoint that was put in the directory's place is left alone.
func TestCheckpointIsForeign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		tree := open(t, small(disk))
		defer tree.Close()
		fill(t, tree, 0, 20)
		require.NoError(t, tree.Flush())
		require.NoError(t, tree.Checkpoint("saved"))
		synctest.Wait()
		files := readFiles(t, disk, "saved")
		replaceDirectory(t, disk, files)
		require.ErrorIs(t, tree.Close(), errDirForeign)
		require.Equal(t, files, readFiles(t, disk, "db"))
	})
}

// TestLinksAreNoCopy: links lead to the same files, so nothing is saved again. A real copy is locked.
func TestLinksAreNoCopy(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not move a directory with open files")
	}
	t.Chdir(t.TempDir())
	tree, err := Open("db", small(vfs.OS))
	require.NoError(t, err)
	defer tree.Close()
	require.Eventually(t, func() bool {
		_, spare := tree.log.SegmentCounts()
		return spare > 0
	}, time.Minute, time.Millisecond)
	require.NoError(t, os.Mkdir("links", 0o700))
	for _, name := range filesOf(t, vfs.OS, "db", "") {
		require.NoError(t, os.Link(name, filepath.Join("links", filepath.Base(name))))
	}
	require.NoError(t, os.Rename("db", "old"))
	require.NoError(t, os.Symlink("links", "db"))
	fill(t, tree, 0, 3)
	checkFilesNow(tree)
	require.Zero(t, tree.Metrics().Flushes)

	require.NoError(t, os.CopyFS("copy", os.DirFS("links")))
	require.NoError(t, os.Remove("db"))
	require.NoError(t, os.Rename("copy", "db"))
	fill(t, tree, 3, 3)
	checkFilesNow(tree)
	tree.files.lock <- struct{}{}
	tree.files.restoreLockFile()
	<-tree.files.lock
	_, err = Open("db", small(vfs.OS))
	require.ErrorIs(t, err, ErrLocked)
}
