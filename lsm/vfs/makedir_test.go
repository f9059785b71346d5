package vfs

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestMakeDir cuts the power after a directory was made, with two above it.
func TestMakeDir(t *testing.T) {
	m := NewMem(1)
	for range 2 { // also when it is there
		require.NoError(t, MakeDir(m, "a/b/c"))
		info, err := m.Strict().Stat("a/b/c")
		require.NoError(t, err)
		require.True(t, info.Dir)
	}
}

// TestKilledMakeDir: a process that was killed before it synced the directory above leaves
// that to the next one.
func TestKilledMakeDir(t *testing.T) {
	m := NewMem(1)
	require.NoError(t, MakeDir(m, "a"))
	require.NoError(t, m.MkdirAll("a/b"))
	require.NoError(t, MakeDir(m, "a/b/c"))
	_, err := m.Strict().Stat("a/b/c")
	require.NoError(t, err)
}

// TestOpenPatiently: whoever finds no descriptor waits for one.
func TestOpenPatiently(t *testing.T) {
	tries := 0
	f, err := openWithRetry(func() (*os.File, error) {
		if tries++; tries < 3 {
			return nil, &os.PathError{Op: "open", Path: "name", Err: syscall.EMFILE}
		}
		return os.Open(".")
	})
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.Equal(t, 3, tries)
}
