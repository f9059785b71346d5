package vfs

import (
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSmallReads: they give the same whether the page cache has all, some or none of their pages.
func TestSmallReads(t *testing.T) {
	const page, pages = 4 << 10, 16
	content := make([]byte, pages*page)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	file, err := OS.Create(filepath.Join(t.TempDir(), "file"))
	require.NoError(t, err)
	f := file.(*osFile)
	for off := 0; off < len(content); off += page {
		_, err = f.WriteAt(content[off:off+page], int64(off))
		require.NoError(t, err)
	}
	require.NoError(t, f.Sync())
	got, random := make([]byte, maxSmallReadBytes), rand.New(rand.NewPCG(1, 2))
	for range 300 {
		f.Uncache(random.Int64N(pages)*page, random.Int64N(3)*page)
		off, size := random.IntN(len(content)+1), 1+random.IntN(maxSmallReadBytes)
		n, err := f.ReadAt(got[:size], int64(off))
		require.Equal(t, content[off:min(off+size, len(content))], got[:n])
		if n < size {
			require.ErrorIs(t, err, io.EOF)
		} else {
			require.NoError(t, err)
		}
	}
	_, err = f.ReadAt(got, -1)
	require.Error(t, err, "to preadv2 that is the current position")
	require.NoError(t, f.Close())
	_, err = f.ReadAt(got, 0)
	require.ErrorIs(t, err, os.ErrClosed)
}

// TestSmallReadsWithoutCache: some file systems refuse a read that must not wait.
func TestSmallReadsWithoutCache(t *testing.T) {
	f, err := OS.Open("/proc/self/status")
	require.NoError(t, err)
	defer f.Close()
	for range 2 {
		got := make([]byte, len("Name:"))
		_, err = f.ReadAt(got, 0)
		require.NoError(t, err)
		require.Equal(t, "Name:", string(got))
	}
}
