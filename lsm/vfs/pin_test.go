//go:build linux || darwin

package vfs_test

import (
	"io/fs"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

func pin(t testing.TB, fsys vfs.FS, dir string) (vfs.FS, vfs.PinnedDir) {
	fsys, pinned, err := vfs.Pin(fsys, dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pinned.Close()) })
	return fsys, pinned
}

func TestPinnedConformance(t *testing.T) {
	for name, dir := range map[string]string{"inside": os.TempDir(), "outside": t.TempDir(), "root": "/"} {
		t.Run(name, func(t *testing.T) {
			vfstest.Run(t, func(t testing.TB) vfs.FS {
				fsys, _ := pin(t, vfs.OS, dir)
				return fsys
			})
		})
	}
}

func TestPinFollowsTheDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.MkdirAll("node/data", 0o700))
	fsys, node := pin(t, vfs.Faulty(vfs.OS, func(vfs.Op) error { return nil }), "node")
	require.False(t, node.IsMoved())
	require.NoError(t, os.Rename("node", "moved"))
	require.True(t, node.IsMoved())
	require.False(t, node.IsDisplaced("."))
	require.NoError(t, os.Mkdir("node", 0o700))
	require.True(t, node.IsDisplaced("."))

	fsys, data := pin(t, fsys, "node/data")
	require.NoError(t, vfs.MakeDir(fsys, "node/a/b"))
	lock, err := fsys.Lock("node/data/lock")
	require.NoError(t, err)
	require.NoError(t, lock.Close())
	require.NoError(t, fsys.Link("node/data/lock", "node/a/link"))
	require.NoError(t, fsys.Remove("node/data/lock"))
	_, err = fsys.Free("node/a")
	require.NoError(t, err)
	require.NoError(t, data.Close())
	require.NoError(t, fsys.Rename("node/data", "node/a/b/data"))
	require.DirExists(t, "moved/a/b/data")
	require.FileExists(t, "moved/a/link")

	require.NoError(t, node.Close())
	_, err = fsys.Create("node/late")
	require.ErrorIs(t, err, fs.ErrClosed)
	require.NoError(t, os.Remove("node"), "the directory at the path is empty")
}
