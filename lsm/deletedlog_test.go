//go:build linux || darwin

package lsm

import (
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// A wrappedFS cannot pin a directory, as a program's own file system cannot.
type wrappedFS struct{ vfs.FS }

// An opaqueFS also hides the optional methods of its files.
type opaqueFS struct{ vfs.FS }

func hideOptionalMethods(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return struct{ vfs.File }{f}, nil
}

func (p opaqueFS) Create(name string) (vfs.File, error) {
	return hideOptionalMethods(p.FS.Create(name))
}

func (p opaqueFS) OpenReadWrite(name string) (vfs.File, error) {
	return hideOptionalMethods(p.FS.OpenReadWrite(name))
}

// onEachFileSystem runs a test on a real disk, for each kind of file system and each sync policy.
func onEachFileSystem(t *testing.T, test func(*testing.T, *Options)) {
	for kind, fsys := range map[string]vfs.FS{"system": vfs.OS, "wrapped": wrappedFS{vfs.OS}, "opaque": opaqueFS{vfs.OS}} {
		for name, policy := range map[string]SyncPolicy{"always": SyncAlways, "every": SyncEvery(time.Second), "never": SyncNever} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				onRealDisk(t, func(t *testing.T) {
					o := small(fsys)
					o.Sync = policy
					test(t, o)
				})
			})
		}
	}
}

func TestNoWriteToDeletedDirectory(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, o *Options) {
		tree := open(t, o)
		defer tree.Close()
		fill(t, tree, 0, 10)
		synctest.Wait()
		require.NoError(t, os.RemoveAll("db"))
		if o.Sync.async {
			require.ErrorIs(t, tree.ApplySync(nil), ErrReadOnly)
			synctest.Wait()
		}
		require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
		require.True(t, tree.Refuses())
		require.NoDirExists(t, "db")
	})
}

// TestAsyncWriteFindsDeletedDirectory: an asynchronous policy acknowledges a write before the log sees it, but no later
// one.
func TestAsyncWriteFindsDeletedDirectory(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		o := small(vfs.OS)
		o.Sync = SyncNever
		tree := open(t, o)
		defer tree.Close()
		synctest.Wait()
		require.NoError(t, os.RemoveAll("db"))
		_ = tree.Put(key(0), nil)
		time.Sleep(2 * asyncBatchDelay)
		require.ErrorIs(t, tree.Put(key(1), nil), ErrReadOnly)
	})
}

// TestWriteWaitsForNewLog copies the directory as soon as a write is durable, which is what a kill would leave.
func TestWriteWaitsForNewLog(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, o *Options) {
		tree := open(t, o)
		defer tree.Close()
		c := fill(t, tree, 0, 10)
		require.NoError(t, tree.ApplySync(nil))
		synctest.Wait()
		removeFiles(t, vfs.OS, ".log")
		require.NoError(t, tree.ApplySync(nil))
		c = c.plus(fill(t, tree, 10, 1))
		require.NoError(t, tree.ApplySync(nil))
		copyDir(t, "db", "killed")
		requireTreeHas(t, "killed", o, c)
	})
}

// TestLogIsDeletedDuringSync cuts the power as soon as concurrent writers have their results.
func TestLogIsDeletedDuringSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var armed atomic.Bool
		tree := open(t, small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSyncData && strings.HasSuffix(op.Name, ".log") && armed.Swap(false) {
				removeFiles(t, disk, ".log")
			}
			return nil
		})))
		defer tree.Close()
		c := fill(t, tree, 0, 10)
		synctest.Wait()
		armed.Store(true)
		var writers sync.WaitGroup
		for i := 10; i < 20; i++ {
			writers.Go(func() { assert.NoError(t, tree.Put(key(i), nil)) })
		}
		writers.Wait()
		after := open(t, small(disk.Strict()))
		defer after.Close()
		c.whole(t, "after a power cut", after)
		for i := 10; i < 20; i++ {
			_, found, err := after.Get(key(i))
			require.NoError(t, err)
			require.True(t, found, "key %d", i)
		}
	})
}

// TestPathLeadsElsewhere: writes end within 5 s, reads go on, and writes resume when the path is back.
func TestPathLeadsElsewhere(t *testing.T) {
	for _, target := range []string{"nothing", "empty", "other", "file"} {
		t.Run(target, func(t *testing.T) {
			onEachFileSystem(t, func(t *testing.T, o *Options) {
				require.NoError(t, os.Mkdir("empty", 0o700))
				require.NoError(t, os.WriteFile("file", nil, 0o600))
				otherOptions := small(vfs.OS)
				otherOptions.Identity = [16]byte{2}
				requireTreeHas(t, "other", otherOptions, content{})
				otherFiles := readFiles(t, vfs.OS, "other")
				require.NoError(t, os.Mkdir("own", 0o700))
				switchLink(t, "db", "own")
				tree := open(t, o)
				defer tree.Close()
				c := fill(t, tree, 0, 10)
				synctest.Wait()

				switchLink(t, "db", target)
				time.Sleep(5 * time.Second)
				require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
				require.ErrorContains(t, tree.DiskReport().Retrying, "directory")
				time.Sleep(time.Minute)
				c.whole(t, "meanwhile", tree)

				switchLink(t, "db", "own")
				time.Sleep(2 * fileCheckInterval)
				c = c.plus(fill(t, tree, 10, 10))
				require.NoError(t, tree.ApplySync(nil))
				synctest.Wait()

				switchLink(t, "db", target)
				require.ErrorContains(t, tree.Close(), "directory")
				requireTreeHas(t, "own", o, c)
				requireUnchanged(t, otherFiles, "other")
				require.NoError(t, os.Remove("empty"), "the mount point is empty")
			})
		})
	}
}

// TestCopiesAreRenamedOverTheFiles: only the tree's memory has the writes since the copy.
func TestCopiesAreRenamedOverTheFiles(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, o *Options) {
		tree := open(t, o)
		defer tree.Close()
		c := fill(t, tree, 0, 10)
		copyDir(t, "db", "copies")
		c = c.plus(fill(t, tree, 10, 10))
		require.NoError(t, tree.ApplySync(nil))
		for name := range readFiles(t, vfs.OS, "copies") {
			require.NoError(t, os.Rename("copies/"+name, "db/"+name))
		}
		time.Sleep(2 * fileCheckInterval)
		require.False(t, tree.Refuses())
		copyDir(t, "db", "killed")
		requireTreeHas(t, "killed", o, c)
		require.NoError(t, tree.Close())
	})
}
