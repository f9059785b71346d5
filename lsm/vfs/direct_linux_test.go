package vfs

import (
	"bytes"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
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

func TestDirectWritersReuseTheirBuffer(t *testing.T) {
	const size = 256 << 10
	// The minimum is taken, because a collection empties a sync.Pool, and the race detector drops items at random.
	least := uint64(math.MaxUint64)
	for range 50 {
		var before, after runtime.MemStats
		var d directWriter
		runtime.ReadMemStats(&before)
		d.alignedBuffer(size)
		d.close()
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	require.Less(t, least, uint64(size))
}

// A file's last partial page stays in its buffer between appends, so a shared or stale buffer would corrupt it.
func TestReusedDirectBufferHasOneOwner(t *testing.T) {
	failed, _ := createForDirect(t)
	junk := bytes.Repeat([]byte("x"), 2*directPage-1)
	_, err := failed.AppendDirect(junk, 0)
	require.NoError(t, err)
	require.NoError(t, failed.direct.file.Close())
	_, err = failed.AppendDirect(junk, int64(len(junk)))
	require.Error(t, err)
	require.NoError(t, failed.Close())
	require.Error(t, failed.Close())

	first, firstName := createForDirect(t)
	second, secondName := createForDirect(t)
	files := []*osFile{first, second}
	texts := []string{"abc", "def"}
	for i, f := range files {
		_, err := f.WriteAt([]byte(texts[i][:1]), 0)
		require.NoError(t, err)
	}
	for off := 1; off < len(texts[0]); off++ {
		for i, f := range files {
			taken, err := f.AppendDirect([]byte{texts[i][off]}, int64(off))
			require.NoError(t, err)
			require.True(t, taken)
		}
	}
	for i, name := range []string{firstName, secondName} {
		got, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, texts[i], string(bytes.TrimRight(got, "\x00")))
	}
}
