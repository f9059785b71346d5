package lsm_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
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
