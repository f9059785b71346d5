package table

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// copyExcerpt makes a table of an excerpt, after the records before. It gives all records that went in.
func copyExcerpt(t testing.TB, b []byte, o WriterOptions, before ...base.Record) (*Reader, []base.Record, error) {
	e, _, err := DecodeExportedBlocks(b)
	if err != nil {
		return nil, nil, err
	}
	f, err := vfs.NewMem(1).Create("copy")
	require.NoError(t, err)
	w := NewWriter(f, testID+1, o)
	defer w.Close()
	for i := range before {
		require.NoError(t, w.Add(&before[i]))
	}
	for block, err := range e.Blocks(new(Block)) {
		if err == nil {
			err = w.AddBlock(block)
		}
		if err != nil {
			return nil, nil, err
		}
		for i := range block.Records {
			before = append(before, clone(&block.Records[i]))
		}
	}
	m, err := w.Finish()
	require.NoError(t, err)
	r, err := Open(f, m)
	require.NoError(t, err)
	t.Cleanup(func() { r.Close() })
	return r, before, nil
}

func TestExcerpt(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	recs := halfRandom(20000, 3)
	r := open(t, WriterOptions{}, recs)
	paged := r.TopIndex.Reader(r.f, nil)
	whole, end, err := r.ExportBlocks(nil, 0, math.MaxUint64, math.MaxInt)
	require.NoError(t, err)
	require.Equal(t, uint64(math.MaxUint64), end)
	same, _, err := paged.ExportBlocks(nil, 0, math.MaxUint64, math.MaxInt)
	require.NoError(t, err)
	require.Equal(t, whole, same)

	// This writer would not compress, so the size tells whether blocks were taken as they are.
	copied, _, err := copyExcerpt(t, whole, WriterOptions{Compression: None})
	require.NoError(t, err)
	requireEqual(t, recs, copied)
	require.Equal(t, r.meta.Bytes, copied.meta.Bytes)

	stranger := clone(&recs[0])
	stranger.Token, stranger.Min.Actor, stranger.Max.Actor = 0, 77, 77
	copied, _, err = copyExcerpt(t, whole, WriterOptions{Compression: None}, stranger)
	require.NoError(t, err)
	requireEqual(t, append([]base.Record{stranger}, recs...), copied)

	part, end, err := paged.ExportBlocks(nil, 1<<63, math.MaxUint64, 64<<10)
	require.NoError(t, err)
	require.InDelta(t, 64<<10, len(part), 4<<10)
	copied, _, err = copyExcerpt(t, part, WriterOptions{})
	require.NoError(t, err)
	requireSame(t, collect(t, r, 1<<63, end), collect(t, copied, 1<<63, math.MaxUint64))

	none, _, err := r.ExportBlocks(nil, 1<<63, math.MaxUint64, 4<<10)
	require.NoError(t, err)
	require.Empty(t, none)
}

// FuzzExcerpt: whatever is taken can be read again.
func FuzzExcerpt(f *testing.F) {
	for _, c := range []Compression{S2, None, Zstd} {
		b, _, err := open(f, WriterOptions{BlockBytes: 256, Compression: c}, halfRandom(16, 3)).ExportBlocks(nil, 0, math.MaxUint64, math.MaxInt)
		require.NoError(f, err)
		require.NotEmpty(f, b)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		b = bytes.Clone(b)
		if e, _, err := DecodeExportedBlocks(b); err == nil { // with right checksums
			stored, offset := e.stored, e.offset
			for entry := range slices.Chunk(e.entries, exportEntryBytes) {
				n := binary.LittleEndian.Uint32(entry[8:])
				want, _ := blockChecksums(e.file, offset, stored[:n])
				binary.LittleEndian.PutUint32(stored[n-4:], want)
				stored, offset = stored[n:], offset+uint64(n)
			}
		}
		if r, recs, err := copyExcerpt(t, b, WriterOptions{}); err == nil {
			requireEqual(t, recs, r)
		}
	})
}
