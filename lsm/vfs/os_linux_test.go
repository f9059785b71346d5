package vfs

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestFreeIsCountedInFragments(t *testing.T) {
	require.EqualValues(t, 40<<10, availableBytes(&unix.Statfs_t{Bavail: 10, Bsize: 1 << 20, Frsize: 4 << 10}))
	require.EqualValues(t, 40<<10, availableBytes(&unix.Statfs_t{Bavail: 10, Bsize: 4 << 10}))
}

// TestZerosReserve: where a volume cannot allocate, the space is there all the same, and
// what the file had is unchanged.
func TestZerosReserve(t *testing.T) {
	name := filepath.Join(t.TempDir(), "a")
	file, err := OS.Create(name)
	require.NoError(t, err)
	defer file.Close()
	_, err = file.WriteAt([]byte("before"), 0)
	require.NoError(t, err)
	const size = 1<<20 + 7
	require.NoError(t, file.(*osFile).writeZeros(size))
	var s syscall.Stat_t
	require.NoError(t, syscall.Stat(name, &s))
	require.EqualValues(t, size, s.Size)
	require.GreaterOrEqual(t, s.Blocks*512, int64(size))
	b := make([]byte, 8)
	_, err = file.ReadAt(b, 0)
	require.NoError(t, err)
	require.Equal(t, "before\x00\x00", string(b))
	require.NoError(t, file.(*osFile).writeZeros(100), "it has them")
}
