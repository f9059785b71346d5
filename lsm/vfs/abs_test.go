package vfs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/filename"
)

func TestAbs(t *testing.T) {
	top, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	target, link := filepath.Join(top, "releases", "1"), filepath.Join(top, "current")
	require.NoError(t, os.MkdirAll(target, dirMode))
	if err := os.Symlink(target, link); err != nil {
		t.Skip(err)
	}
	if _, err := os.Lstat(link); err != nil {
		t.Skip("Wine only pretends to make a symbolic link:", err)
	}
	t.Chdir(link)
	for _, fsys := range []FS{OS, Faulty(Faulty(OS, nil), nil)} {
		require.Equal(t, filename.ToPortable(filepath.Join(target, "data")), Abs(fsys, "data"))
		require.Equal(t, filename.ToPortable(filepath.Join(top, "releases", "data")), Abs(fsys, "../data"))
		require.Equal(t, filename.ToPortable(link), Abs(fsys, link))
		require.Empty(t, Abs(fsys, ""))
	}
	require.Equal(t, "data", Abs(Faulty(NewMem(1), nil), "data"))
}
