//go:build linux || darwin

package lsm

import (
	"log/slog"
	"maps"
	"os"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// onRealDisk runs a test in virtual time, in an empty working directory.
func onRealDisk(t *testing.T, test func(*testing.T)) {
	t.Chdir(t.TempDir())
	synctest.Test(t, test)
}

func copyDir(t *testing.T, from, to string) {
	synctest.Wait()
	require.NoError(t, os.CopyFS(to, os.DirFS(from)))
}

func switchLink(t *testing.T, link, target string) {
	require.NoError(t, os.Symlink(target, "link.new"))
	require.NoError(t, os.Rename("link.new", link))
}

func requireUnchanged(t *testing.T, files map[string]string, dir string) {
	t.Helper()
	require.True(t, maps.Equal(files, readFiles(t, vfs.OS, dir)), "%s has changed", dir)
}

func requireTreeHas(t *testing.T, dir string, o *Options, c content) {
	tree, err := Open(dir, o)
	require.NoError(t, err)
	c.whole(t, dir, tree)
	require.NoError(t, tree.Close())
}

// TestDirectoryIsReplaced checks that a busy tree changes no copy or other tree that takes its path, and loses no write.
func TestDirectoryIsReplaced(t *testing.T) {
	for _, by := range []string{"a copy", "another tree"} {
		for _, how := range []string{"rename", "link"} {
			t.Run(by+"/"+how, func(t *testing.T) {
				onRealDisk(t, func(t *testing.T) {
					if how == "link" {
						require.NoError(t, os.Mkdir("old", 0o700))
						switchLink(t, "db", "old")
					}
					tree := open(t, small(vfs.OS))
					defer tree.Close()
					c := fill(t, tree, 0, 10)
					require.NoError(t, tree.Flush())
					if by == "a copy" {
						copyDir(t, "db", "new")
					} else {
						requireTreeHas(t, "new", small(vfs.OS), content{})
					}
					files := readFiles(t, vfs.OS, "new")
					if how == "link" {
						switchLink(t, "db", "new")
					} else {
						require.NoError(t, os.Rename("db", "old"))
						require.NoError(t, os.Rename("new", "db"))
					}
					c = c.plus(fill(t, tree, 10, 10))
					require.NoError(t, tree.Compact(t.Context()))
					require.NoError(t, tree.Checkpoint("saved"))
					saved := c
					c = c.plus(fill(t, tree, 20, 10))
					time.Sleep(2 * fileCheckInterval)
					require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
					require.ErrorIs(t, tree.Close(), errDirDisplaced)

					requireUnchanged(t, files, "db")
					requireTreeHas(t, "old", small(vfs.OS), c)
					requireTreeHas(t, "saved", small(vfs.OS), saved)
				})
			})
		}
	}
}

func TestFilesOfTheOwnDirectoryAreReplacedByCopies(t *testing.T) {
	for _, pause := range []time.Duration{0, 2 * fileCheckInterval} {
		onRealDisk(t, func(t *testing.T) {
			tree := open(t, small(vfs.OS))
			defer tree.Close()
			c := fill(t, tree, 0, 10)
			copyDir(t, "db", "copies")
			for name := range readFiles(t, vfs.OS, "copies") {
				require.NoError(t, os.Rename("copies/"+name, "db/"+name))
			}
			c = c.plus(fill(t, tree, 10, 10))
			time.Sleep(pause)
			require.NoError(t, tree.Close())
			requireTreeHas(t, "db", small(vfs.OS), c)
		})
	}
}

func TestCloseReportsACopyInPlaceOfTheDeletedDirectory(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		tree := open(t, small(vfs.OS))
		defer tree.Close()
		copyDir(t, "db", "new")
		fill(t, tree, 0, 10)
		synctest.Wait()
		files := readFiles(t, vfs.OS, "new")
		require.NoError(t, os.RemoveAll("db"))
		require.NoError(t, os.Rename("new", "db"))
		require.ErrorIs(t, tree.Close(), errDirDisplaced)
		requireUnchanged(t, files, "db")
	})
}

func TestCloseAfterTheDirectoryWasDeleted(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		tree := open(t, small(vfs.OS))
		fill(t, tree, 0, 10)
		synctest.Wait()
		require.NoError(t, os.RemoveAll("db"))
		require.NoError(t, tree.Close())
		require.NoDirExists(t, "db")
	})
}

// TestEmptyMountPoint checks that a tree refuses writes, keeps compacting in its own directory, warns once, and leaves the
// mount point empty.
func TestEmptyMountPoint(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		var log sharedLog
		o := small(vfs.OS)
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		tree := open(t, o)
		defer tree.Close()
		c := fill(t, tree, 0, 10)
		require.NoError(t, os.Rename("db", "volume"))
		require.NoError(t, os.Mkdir("db", 0o700))
		time.Sleep(3 * fileCheckInterval)
		require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
		require.NoError(t, tree.Compact(t.Context()))
		require.Equal(t, 1, strings.Count(log.String(), "was moved or unmounted"))
		require.ErrorIs(t, tree.Close(), errDirMoved)
		require.NoError(t, os.Remove("db"), "the mount point is empty")
		requireTreeHas(t, "volume", small(vfs.OS), c)
	})
}

func TestWritesResumeWhenTheDirectoryIsPutBack(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		require.NoError(t, os.Mkdir("own", 0o700))
		switchLink(t, "db", "own")
		tree := open(t, small(vfs.OS))
		defer tree.Close()
		copyDir(t, "own", "copy")
		switchLink(t, "db", "copy")
		time.Sleep(2 * fileCheckInterval)
		require.ErrorIs(t, tree.Put(key(0), nil), ErrReadOnly)
		switchLink(t, "db", "own")
		time.Sleep(2 * fileCheckInterval)
		c := fill(t, tree, 0, 10)
		require.NoError(t, tree.Close())
		requireTreeHas(t, "db", small(vfs.OS), c)
	})
}

// openWithColdTables opens a tree whose ColdDir is a link to the directory "own", and gives it cold tables.
func openWithColdTables(t *testing.T) (*Tree, *Options, content) {
	require.NoError(t, os.Mkdir("own", 0o700))
	switchLink(t, "cold", "own")
	o := small(vfs.OS)
	o.ColdDir = "cold"
	o.ColdBottom = true
	tree := open(t, o)
	c := fill(t, tree, 0, 50)
	require.NoError(t, tree.Compact(t.Context()))
	require.NoError(t, tree.moveColdTables())
	require.True(t, tree.hasColdTables())
	return tree, o, c
}

func TestColdDirectoryIsReplaced(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		tree, o, c := openWithColdTables(t)
		defer tree.Close()
		copyDir(t, "own", "copy")
		copied := path.Join("copy", path.Base(tree.cold.dir))
		files := readFiles(t, vfs.OS, copied)
		switchLink(t, "cold", "copy")
		c = c.plus(fill(t, tree, 25, 50))
		require.NoError(t, tree.Compact(t.Context()))
		require.ErrorIs(t, tree.moveColdTables(), errColdMoved)
		require.NoError(t, tree.Close())
		requireUnchanged(t, files, copied)
		for _, o.ColdDir = range []string{"copy", "own"} {
			copyDir(t, "db", "with-"+o.ColdDir)
			requireTreeHas(t, "with-"+o.ColdDir, o, c)
		}
	})
}

// TestColdVolumeIsMountedAgain makes the descriptor useless, as a failed volume does.
func TestColdVolumeIsMountedAgain(t *testing.T) {
	onRealDisk(t, func(t *testing.T) {
		tree, o, c := openWithColdTables(t)
		defer tree.Close()
		copyDir(t, "own", "remounted")
		require.NoError(t, os.RemoveAll("own"))
		require.ErrorIs(t, tree.cold.checkDir(), errColdGone)
		switchLink(t, "cold", "remounted")
		require.NoError(t, tree.maintainColdTier())
		c = c.plus(fill(t, tree, 25, 50))
		require.NoError(t, tree.Compact(t.Context()))
		require.NoError(t, tree.moveColdTables())
		require.NoError(t, tree.Close())
		requireTreeHas(t, "db", o, c)
	})
}
