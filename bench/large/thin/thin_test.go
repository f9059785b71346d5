package thin

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestReadsReturnWhatWasWritten(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var want []byte
	for range 500 {
		for range random.IntN(60) {
			want = append(want, byte(random.Uint32()))
		}
		want = append(want, Value(random.Uint64(), random.IntN(1<<random.IntN(18)))...)
	}
	dir := filepath.ToSlash(t.TempDir())
	name := dir + "/1.table"
	volume, err := New(int64(len(want)), dir)
	require.NoError(t, err)
	f, err := volume.Create(name)
	require.NoError(t, err)
	for off := 0; off < len(want); {
		end := min(off+1+random.IntN(300_000), len(want))
		_, err := f.WriteAt(want[off:end], int64(off))
		require.NoError(t, err)
		off = end
		if random.IntN(10) == 0 {
			require.NoError(t, f.Sync())
		}
	}
	_, err = f.WriteAt([]byte{0}, int64(len(want)))
	require.ErrorIs(t, err, vfs.ErrNoSpace, "a table takes its true size of the volume")
	require.NoError(t, f.Close())

	stored, err := os.Stat(name)
	require.NoError(t, err)
	require.Less(t, stored.Size(), int64(len(want)/20))

	volume, err = New(int64(len(want)), dir)
	require.NoError(t, err)
	require.EqualValues(t, len(want), volume.Used())
	f, err = volume.Open(name)
	require.NoError(t, err)
	defer f.Close()
	for range 1000 {
		off := random.IntN(len(want))
		got := make([]byte, min(1+random.IntN(100_000), len(want)-off))
		_, err := f.ReadAt(got, int64(off))
		require.NoError(t, err)
		require.True(t, bytes.Equal(got, want[off:off+len(got)]), "%d bytes at %d differ", len(got), off)
	}
}
