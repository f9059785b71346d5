package lsm

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// An unlinkingFS counts what happens to the files that its Unlink returns.
type unlinkingFS struct {
	vfs.FS
	open, truncations atomic.Int64
}

func (u *unlinkingFS) Unlink(name string) (vfs.File, error) {
	f, err := u.OpenReadWrite(name)
	if err != nil {
		return nil, err
	}
	u.open.Add(1)
	return unlinkedFile{f, u}, u.Remove(name)
}

type unlinkedFile struct {
	vfs.File
	fs *unlinkingFS
}

func (f unlinkedFile) Truncate(size int64) error {
	f.fs.truncations.Add(1)
	time.Sleep(100 * time.Millisecond)
	return f.File.Truncate(size)
}

func (f unlinkedFile) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

func TestTablesAreFreedInStepsOnlyBesideCallers(t *testing.T) {
	for hasCallers, truncations := range map[bool]int64{false: 0, true: 3} {
		synctest.Test(t, func(t *testing.T) {
			fsys := &unlinkingFS{FS: vfs.NewMem(1)}
			tree := openWithLargeTable(t, fsys)
			if hasCallers {
				keepReading(t, tree)
			}
			fsys.truncations.Store(0)
			require.NoError(t, tree.Put(key(0), nil))
			require.NoError(t, tree.Compact(t.Context()))
			time.Sleep(time.Second)
			require.Equal(t, truncations, fsys.truncations.Load())
			require.Zero(t, fsys.open.Load())
		})
	}
}

func TestTablesAreFreedAtOnceWhenSpaceIsShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &unlinkingFS{FS: tightVolume{vfs.NewMem(1)}}
		tree := openWithLargeTable(t, fsys)
		keepReading(t, tree)
		require.NoError(t, tree.Put(key(0), nil))
		require.NoError(t, tree.Compact(t.Context()))
		time.Sleep(time.Second)
		require.Zero(t, fsys.truncations.Load())
	})
}

// A tightVolume always reports 40 MiB of free space.
type tightVolume struct{ vfs.FS }

func (tightVolume) Free(string) (int64, error) { return 40 << 20, nil }

func TestEraseWaitsForUnlinkedTables(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &unlinkingFS{FS: vfs.NewMem(1)}
		tree := openWithLargeTable(t, fsys)
		keepReading(t, tree)
		require.NoError(t, tree.Erase(t.Context(), EraseOptions{}))
		require.Positive(t, fsys.truncations.Load())
		require.Zero(t, fsys.open.Load())
	})
}
