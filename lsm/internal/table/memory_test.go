package table

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/vfs"
)

// TestMemoryOfReader requires that Close gives back what Open took, and that an
// Open that fails keeps nothing, wherever the damage is.
func TestMemoryOfReader(t *testing.T) {
	f, m := build(t, WriterOptions{BlockBytes: minBlockBytes}, everyFeature())
	good := bytesOf(t, f)
	before := offheap.AllocatedBytes()
	// To trap a use after free, the invariants build gives the filter and the index a whole page each. MemoryBytes
	// reports their size in a normal build.
	var padding int64
	if offheap.TrapsUseAfterFree {
		padding = 2 * int64(os.Getpagesize())
	}
	failed := 0
	for at := range good {
		b := bytes.Clone(good)
		b[at] ^= 0x41
		r, err := Open(readOnly{b: b}, m)
		if err != nil {
			failed++
		} else {
			require.GreaterOrEqual(t, r.MemoryBytes()+padding, offheap.AllocatedBytes()-before)
			require.NoError(t, r.Close())
		}
		require.Equal(t, before, offheap.AllocatedBytes(), "byte %d", at)
	}
	require.Greater(t, failed, len(good)/10)
}

// TestMemoryOfWriter requires the same of a writer, finished or not.
func TestMemoryOfWriter(t *testing.T) {
	before := offheap.AllocatedBytes()
	f, err := vfs.NewMem(1).Create(base.TableName(testID))
	require.NoError(t, err)
	w := NewWriter(f, testID, WriterOptions{})
	for i := range uint64(3 * w.tokens.pool.MinBufferBytes() / 8) {
		require.NoError(t, w.Add(&base.Record{Token: i, Kind: base.Value}))
	}
	require.Greater(t, offheap.AllocatedBytes(), before)
	w.Close()
	require.Equal(t, before, offheap.AllocatedBytes())
	_, err = w.Finish()
	require.Error(t, err)
	build(t, WriterOptions{}, everyFeature())
	require.Equal(t, before, offheap.AllocatedBytes())
}
