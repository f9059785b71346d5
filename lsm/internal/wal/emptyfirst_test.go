package wal

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// twoSegments writes a segment with one group, and a second whose first group follows or replaces that.
// It then lets change have the first segment's bytes behind its head, and replays both.
func twoSegments(t *testing.T, replaces bool, change func(b []byte)) (ReplayResult, error) {
	fs := vfs.NewMem(1)
	require.NoError(t, fs.MkdirAll("log"))
	var next uint64
	at := Position{Sequence: 70, End: 900}
	w := NewWriter(writerOptions(fs, &next), at, nil, nil)
	require.NoError(t, w.Rotate(group1("records")))
	require.NoError(t, w.Close())
	if !replaces {
		at = w.EndPosition()
	}
	w = NewWriter(writerOptions(fs, &next), at, nil, nil)
	require.NoError(t, w.Rotate(group1("records")))
	require.NoError(t, w.Close())

	f, err := fs.OpenReadWrite(path.Join("log", base.LogName(1)))
	require.NoError(t, err)
	b := group1("records")
	_, err = f.ReadAt(b, headBytes)
	require.NoError(t, err)
	change(b)
	_, err = f.WriteAt(b, headBytes)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	return Replay(fs, "log", ExpectedBounds{From: 1, NewestTable: 3}, []uint64{1, 2}, func(uint64, int64, []byte) error { return nil })
}

// TestUnbegunSegment passes over a first group that has reached the disk in part or not at all, and was written again.
func TestUnbegunSegment(t *testing.T) {
	for _, reached := range []int{0, GroupHeaderBytes} {
		found, err := twoSegments(t, true, func(b []byte) { clear(b[reached:]) })
		require.NoError(t, err)
		require.True(t, found.SkippedEmptyFirst)
		require.Equal(t, "records", tailOf(t, found))
	}
}

// TestRottenSegmentIsNotUnbegun flips each bit of a segment's only group, which the next segment follows.
func TestRottenSegmentIsNotUnbegun(t *testing.T) {
	for bit := range 8 * len(group1("records")) {
		found, err := twoSegments(t, false, func(b []byte) { b[bit/8] ^= 1 << (bit % 8) })
		require.ErrorIs(t, err, base.ErrCorrupt, "bit %d", bit)
		require.EqualValues(t, 1, found.Damaged)
	}
}
