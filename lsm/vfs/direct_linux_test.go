package vfs

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func createForDirect(t *testing.T) (*osFile, string) {
	name := filepath.Join(t.TempDir(), "log")
	f, err := OS.Create(name)
	require.NoError(t, err)
	t.Cleanup(func() { f.Close() })
	probe := openDirect(f.(*osFile).file)
	if probe == nil {
		t.Skip("the temporary directory takes no direct writes")
	}
	require.NoError(t, probe.Close())
	return f.(*osFile), name
}

// Direct appends mix with cached ones, and with a reader that keeps bringing the last page into the cache.
func TestAppendDirect(t *testing.T) {
	f, name := createForDirect(t)
	want, random := make([]byte, 2*maxDirectBytes+2<<20), rand.New(rand.NewPCG(1, 2))
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	require.NoError(t, f.Allocate(0, int64(len(want))))
	var written atomic.Int64
	var reader sync.WaitGroup
	defer reader.Wait()
	defer written.Store(-1)
	reader.Go(func() {
		for end := int64(0); end >= 0; end = written.Load() {
			from := max(end-100, 0)
			got := make([]byte, end-from)
			if _, err := f.ReadAt(got, from); err != nil || !bytes.Equal(got, want[from:end]) {
				t.Errorf("wrong bytes before %d: %v", end, err)
				return
			}
		}
	})
	off := 0
	for i := range 200 {
		rest := directPage - off%directPage
		n := []int{1, rest - 1, rest, rest + 1, random.IntN(5 * directPage)}[random.IntN(5)]
		if i == 100 || i == 101 { // The first is the largest that is taken.
			n = maxDirectBytes - off%directPage + i - 100
		}
		var taken bool
		var err error
		if i%7 != 0 {
			taken, err = f.AppendDirect(want[off:off+n], int64(off))
			require.Equal(t, i != 101, taken)
		}
		if !taken {
			_, err = f.WriteAt(want[off:off+n], int64(off))
		}
		require.NoError(t, err)
		off += n
		written.Store(int64(off))
	}
	require.NoError(t, f.SyncData())
	f.Uncache(0, 0)
	got, err := os.ReadFile(name)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want[:off], got[:off]))
	require.Empty(t, bytes.Trim(got[off:], "\x00"))
}

func TestAppendDirectLeavesAnotherFileAlone(t *testing.T) {
	f, name := createForDirect(t)
	require.NoError(t, os.Rename(name, name+".old"))
	require.NoError(t, os.WriteFile(name, nil, fileMode))
	taken, err := f.AppendDirect([]byte("group"), 0)
	require.NoError(t, err)
	require.False(t, taken)
}

func TestAppendDirectFailsAfterClose(t *testing.T) {
	f, _ := createForDirect(t)
	_, err := f.AppendDirect([]byte("a"), 0)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = f.AppendDirect([]byte("b"), 1)
	require.ErrorIs(t, err, os.ErrClosed)
}

func TestAppendDirectLeavesAShortageToTheCache(t *testing.T) {
	f, name := createForDirect(t)
	appendAt := func(text string, off int64) bool {
		taken, err := f.AppendDirect([]byte(text), off)
		require.NoError(t, err)
		return taken
	}
	require.True(t, appendAt("a", 0))
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	defer full.Close()
	device := f.direct.file
	f.direct.file = full
	require.False(t, appendAt("b", 1))
	_, err = f.WriteAt([]byte("b"), 1)
	require.NoError(t, err)
	f.direct.file = device
	require.True(t, appendAt("c", 2))
	got, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, "abc", string(bytes.TrimRight(got, "\x00")))
}
