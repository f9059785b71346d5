package wal

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// aheadWriter gives a synced log with segments of a size, in its first one.
func aheadWriter(t *testing.T, fs vfs.FS, dir string, size int64) *Writer {
	require.NoError(t, fs.MkdirAll(dir))
	require.NoError(t, fs.SyncDir("."))
	o := writerOptions(fs, new(uint64))
	o.Dir, o.SegmentBytes, o.ZeroFillAhead = dir, size, true
	w := NewWriter(o, Position{}, nil, nil)
	t.Cleanup(func() { w.Close() })
	require.NoError(t, w.Rotate(group1("")))
	return w
}

// TestZerosStayAhead: wherever a group ends, zeros neither touch an earlier one nor make the
// segment longer, and a power cut leaves all that was synced.
func TestZerosStayAhead(t *testing.T) {
	disk := vfs.NewMem(1)
	var w *Writer
	w = aheadWriter(t, vfs.Faulty(disk, func(op vfs.Op) error {
		if w != nil && op.Kind == vfs.OpWrite {
			require.GreaterOrEqual(t, op.Off, w.CurrentSegmentBytes())
		}
		return nil
	}), "log", aheadBytes+pageBytes+100)
	want := []string{""}
	for i := int64(0); w.CurrentSegmentBytes() < 2*aheadBytes; i++ {
		end := roundDownToPage(w.CurrentSegmentBytes()+GroupHeaderBytes+pageBytes) + (1+i%2)*pageBytes + i%3 - 1
		p := strings.Repeat("v", int(end-w.CurrentSegmentBytes()-GroupHeaderBytes))
		require.NoError(t, w.Write(group1(p)))
		size, err := w.file.Size()
		require.NoError(t, err)
		require.Equal(t, max(w.o.SegmentBytes, end), size)

		var got []string
		_, err = Replay(disk.Crash(uint64(i)), "log", ExpectedBounds{From: 1}, []uint64{1}, func(_ uint64, _ int64, b []byte) error {
			got = append(got, string(b))
			return nil
		})
		require.NoError(t, err)
		require.GreaterOrEqual(t, len(got), len(want))
		require.Equal(t, want, got[:len(want)])
		require.NoError(t, w.Sync())
		want = append(want, p)
	}
}

// A pagedFile appends in whole pages, as a real file does past the cache.
type pagedFile struct {
	vfs.File
	appends int
}

func (f *pagedFile) AppendDirect(p []byte, off int64) (bool, error) {
	f.appends++
	pages := make([]byte, roundUpToPage(off+int64(len(p)))-roundDownToPage(off))
	_, err := f.ReadAt(pages[:off%pageBytes], roundDownToPage(off))
	if err == nil {
		copy(pages[off%pageBytes:], p)
		_, err = f.WriteAt(pages, roundDownToPage(off))
	}
	return true, err
}

// TestTornDirectAppends: a page that is written again keeps the synced groups in it, if a power cut leaves each
// sector old or new. DESIGN.md of package lsm states that assumption.
func TestTornDirectAppends(t *testing.T) {
	const cutByte, cutSector, headless, someSectors = 0, 1, 5, 6 // the ways of CrashTorn that make up no bytes
	disk := vfs.NewMem(1)
	w := aheadWriter(t, disk, "log", aheadBytes)
	file := &pagedFile{File: w.file}
	w.file = file
	want := []string{""}
	for i := range 30 {
		want = append(want, strings.Repeat("v", i*997%(2*pageBytes)))
		require.NoError(t, w.Write(group1(want[i+1])))
		for _, way := range []int{cutByte, cutSector, headless, someSectors} {
			got, _, err := replayed(disk.CrashTorn(uint64(i), way), 1)
			require.NoError(t, err, "group %d, tear %d", i, way)
			require.Greater(t, len(got), i, "tear %d", way)
			require.Equal(t, want[:len(got)], got)
		}
		require.NoError(t, w.Sync())
	}
	require.Equal(t, 30, file.appends)
}

// TestGroupsOnARealDisk: small groups, which may be written directly, mix with large ones and outgrow the segment.
func TestGroupsOnARealDisk(t *testing.T) {
	dir := t.TempDir()
	w := aheadWriter(t, vfs.OS, dir, 2*aheadBytes+100)
	want := []string{""}
	for i := 0; w.CurrentSegmentBytes() < w.o.SegmentBytes+2*pageBytes; i++ {
		n := i * 997 % (2 * pageBytes)
		if i == 10 {
			n = aheadBytes
		}
		want = append(want, strings.Repeat(string(rune('a'+i%26)), n))
		require.NoError(t, w.Write(group1(want[i+1])))
		require.NoError(t, w.Sync())
		size, err := w.file.Size()
		require.NoError(t, err)
		require.Equal(t, max(w.o.SegmentBytes, w.CurrentSegmentBytes()), size)
	}
	var got []string
	_, err := Replay(vfs.OS, dir, ExpectedBounds{From: 1}, []uint64{1}, func(_ uint64, _ int64, b []byte) error {
		got = append(got, string(b))
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// inPlaceFS notes the size of each file when it is asked to be kept in place.
type inPlaceFS struct {
	vfs.FS
	sizes *[]int64
}

type inPlaceFile struct {
	vfs.File
	sizes *[]int64
}

func (fs inPlaceFS) Create(name string) (vfs.File, error) {
	f, err := fs.FS.Create(name)
	return inPlaceFile{f, fs.sizes}, err
}

func (fs inPlaceFS) OpenReadWrite(name string) (vfs.File, error) {
	f, err := fs.FS.OpenReadWrite(name)
	return inPlaceFile{f, fs.sizes}, err
}

// KeepInPlace takes every file that has data for one of an older version.
func (f inPlaceFile) KeepInPlace() bool {
	size, _ := f.Size()
	*f.sizes = append(*f.sizes, size)
	return size == 0
}

// TestSegmentsAreKeptInPlace requires that each new segment asks while it is empty, since btrfs ignores it later.
func TestSegmentsAreKeptInPlace(t *testing.T) {
	var sizes []int64
	var next uint64
	disk := vfs.NewMem(1)
	require.NoError(t, disk.MkdirAll("log"))
	wrapped := vfs.Faulty(inPlaceFS{disk, &sizes}, func(vfs.Op) error { return nil })
	w := NewWriter(writerOptions(wrapped, &next), Position{}, nil, nil)
	require.NoError(t, w.Rotate(group1("records")))
	require.NoError(t, w.PrepareNextSegment())
	require.NoError(t, w.RemovePreparedSegment())
	require.NoError(t, w.Close())
	require.Equal(t, []int64{0, 0}, sizes)
}

// TestCopiedSegmentIsNotRecycled requires a new file in the place of one that the file system copies on each write.
func TestCopiedSegmentIsNotRecycled(t *testing.T) {
	var sizes []int64
	var next uint64
	disk := vfs.NewMem(1)
	require.NoError(t, disk.MkdirAll("log"))
	w := NewWriter(writerOptions(inPlaceFS{disk, &sizes}, &next), Position{}, nil, nil)
	require.NoError(t, w.Rotate(group1("first")))
	require.NoError(t, w.Rotate(group1("second")))
	w.ReleaseSegmentsBefore(w.Segment())
	require.NoError(t, w.Rotate(group1("third")))
	require.NoError(t, w.Close())

	require.Len(t, sizes, 4)
	require.Positive(t, sizes[2], "the released segment")
	require.Zero(t, sizes[3], "the file that takes its place")
	names, err := disk.List("log")
	require.NoError(t, err)
	require.Len(t, names, 2)
}
