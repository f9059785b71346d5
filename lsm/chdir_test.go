package lsm_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

func TestTreeOutlastsChdir(t *testing.T) {
	home, elsewhere := t.TempDir(), t.TempDir()
	t.Chdir(home)
	tree, err := lsm.Open("data", &lsm.Options{ColdDir: "cold", ColdBottom: true, MemoryBytes: 8 << 20})
	require.NoError(t, err)
	defer tree.Close()

	t.Chdir(elsewhere)
	require.NoError(t, tree.Put([]byte("key"), []byte("value")))
	require.NoError(t, tree.Compact(t.Context()))
	require.NoError(t, tree.Close())
	require.DirExists(t, filepath.Join(home, "cold"))
	strays, err := os.ReadDir(elsewhere)
	require.NoError(t, err)
	require.Empty(t, strays)
}

func TestCopiesOutlastChdir(t *testing.T) {
	home, elsewhere := t.TempDir(), t.TempDir()
	t.Chdir(home)
	leaving := vfs.Faulty(vfs.OS, func(op vfs.Op) error {
		if filepath.Base(op.Name) == "copy" {
			return os.Chdir(elsewhere)
		}
		return nil
	})
	tree, err := lsm.Open("data", &lsm.Options{FS: leaving, MemoryBytes: 8 << 20})
	require.NoError(t, err)
	defer tree.Close()
	require.NoError(t, tree.Put([]byte("key"), []byte("value")))

	require.NoError(t, tree.Checkpoint("first/copy"))
	t.Chdir(home)
	require.NoError(t, tree.Backup(t.Context(), "second/copy"))
	t.Chdir(home)
	sharing, err := tree.BackupBeside(t.Context(), "third/copy", "second/copy")
	require.NoError(t, err)
	require.NoError(t, sharing.Damage)
	strays, err := os.ReadDir(elsewhere)
	require.NoError(t, err)
	require.Empty(t, strays)
}
