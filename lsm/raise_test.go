package lsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// TestRaiseFormat tries every fault while the version is raised.
func TestRaiseFormat(t *testing.T) {
	disk, c := damagedDisk(t, 60)
	x := ordeal{
		disk: disk, options: small, act: (*Tree).RaiseFormat,
		check: func(t testing.TB, at string, tree *Tree, done bool) {
			require.True(t, !done || tree.Format() == 2, at)
			c.exactly(t, at, tree)
		},
	}
	x.run(t)
}

// TestRaiseFormatStays: a second call writes nothing, and a rewrite keeps the version.
func TestRaiseFormatStays(t *testing.T) {
	disk := vfs.NewMem(1)
	tree := open(t, small(disk))
	require.NoError(t, tree.RaiseFormat())
	require.NoError(t, tree.Close())
	require.ErrorIs(t, tree.RaiseFormat(), ErrClosed)
	tree = open(t, small(disk))
	before := contentOf(t, disk, "db/manifest")
	require.NoError(t, tree.RaiseFormat())
	require.Equal(t, before, contentOf(t, disk, "db/manifest"))
	fill(t, tree, 0, 100)
	require.NoError(t, tree.DropRanges(scattered(16, 2))) // a long edit
	require.NoError(t, tree.Close())
	after := contentOf(t, disk, "db/manifest")
	require.Greater(t, after[16], before[16], "generation")
	require.EqualValues(t, 2, after[8], "version")
}

// TestRaiseFormatTo: a version may be skipped, and is never lowered.
func TestRaiseFormatTo(t *testing.T) {
	for from := 1; from <= 2; from++ {
		disk := vfs.NewMem(1)
		tree := open(t, small(disk))
		require.NoError(t, tree.RaiseFormatTo(from))
		require.Equal(t, from, tree.Format())
		require.ErrorIs(t, tree.RaiseFormatTo(5), ErrInvalid)
		require.NoError(t, tree.RaiseFormatTo(3))
		require.NoError(t, tree.RaiseFormat())
		crashed := open(t, small(disk.CrashSynced()))
		require.Equal(t, 3, crashed.Format())
		require.NoError(t, crashed.Close())
		require.NoError(t, tree.Close())
	}
}
