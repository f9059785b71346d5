package vfs

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDirectoryLockExcludesOnlyItsOwnKind(t *testing.T) {
	dir := t.TempDir()
	open := func() *os.File {
		f, err := os.Open(dir)
		require.NoError(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	require.NoError(t, lockFile(open()), "this is the lock that flock(1) takes")

	first := open()
	second := open()
	require.NoError(t, lockDir(first))
	require.ErrorIs(t, lockDir(second), ErrLocked)
	require.NoError(t, unlockDir(first))
	require.NoError(t, lockDir(open()), "the failed attempt holds no lock")
}
