package archive

import (
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

func TestDirectoryIsWrittenAndReadBackInPiecesBesideCallers(t *testing.T) {
	const objectBytes = 3*pieceBytes + 1
	for hasCallers, want := range map[bool]int64{false: objectBytes, true: pieceBytes} {
		synctest.Test(t, func(t *testing.T) {
			largest := map[vfs.Kind]int64{}
			fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				largest[op.Kind] = max(largest[op.Kind], op.Len)
				return nil
			})
			r := NewBucketClient(&DirBucket{FS: fsys, Path: "bucket"}, nil)
			r.NeedsShortTransfers = func() bool { return hasCallers }
			name := Name{Kind: LogSegment}
			object := make([]byte, objectBytes)
			rand.Read(object)

			require.NoError(t, r.put(t.Context(), name.String(), object))
			intact, err := r.hasStored(t.Context(), name, object)
			require.NoError(t, err)
			require.True(t, intact)
			require.Equal(t, want, largest[vfs.OpWrite])
			require.Equal(t, want, largest[vfs.OpRead])

			object[objectBytes-1]++
			intact, err = r.hasStored(t.Context(), name, object)
			require.NoError(t, err)
			require.False(t, intact)
		})
	}
}

func TestSlowDirectoryIsReadBackInFewRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads []int64
		fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead {
				reads = append(reads, op.Len)
				time.Sleep(maxPiecewiseReadTime)
			}
			return nil
		})
		r := NewBucketClient(&DirBucket{FS: fsys, Path: "bucket"}, nil)
		r.NeedsShortTransfers = func() bool { return true }
		name := Name{Kind: LogSegment}
		object := make([]byte, 4*pieceBytes)
		rand.Read(object)

		require.NoError(t, r.put(t.Context(), name.String(), object))
		intact, err := r.hasStored(t.Context(), name, object)
		require.NoError(t, err)
		require.True(t, intact)
		require.Equal(t, []int64{pieceBytes, 3 * pieceBytes}, reads)
	})
}

// A readCountingFS counts the reads that could occupy a disk for long.
type readCountingFS struct {
	vfs.FS
	long, unannounced atomic.Int64
}

func (c *readCountingFS) Open(name string) (vfs.File, error) {
	f, err := c.FS.Open(name)
	return &readCountingFile{File: f, counts: c}, err
}

type readCountingFile struct {
	vfs.File
	counts    *readCountingFS
	announced [2]int64
}

func (f *readCountingFile) ReadAhead(off, n int64) { f.announced = [2]int64{off, n} }

func (f *readCountingFile) ReadAt(p []byte, off int64) (int, error) {
	if len(p) > 2*PageBytes {
		f.counts.long.Add(1)
	}
	if f.announced != [2]int64{off, int64(len(p))} {
		f.counts.unannounced.Add(1)
	}
	return f.File.ReadAt(p, off)
}

func TestCompactionReadsPageByPageBesideCallers(t *testing.T) {
	const recordsPerSegment = 400
	for _, hasCallers := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := newLone(t)
			var segments []*Upload
			for i := range int64(3) {
				var records []lsm.Record
				for k := range recordsPerSegment {
					value := make([]byte, 1000)
					rand.Read(value)
					records = append(records, plain(fmt.Sprint(i, "/", k), i+1, value))
				}
				segments = append(segments, l.finish(l.begin(LogSegment, i+1, i+2), records...))
			}
			dir := l.bucket.(*DirBucket)
			counts := &readCountingFS{FS: dir.FS}
			dir.FS = counts
			l.NeedsShortTransfers = func() bool { return hasCallers }

			// The last pause comes before the output is read back.
			var longInputReads int64
			_, err := l.CompactLogSegments(t.Context(), segments, 99, func() error {
				longInputReads = counts.long.Load()
				return nil
			})
			require.NoError(t, err)
			require.Equal(t, hasCallers, longInputReads == 0)
			require.Equal(t, hasCallers, counts.unannounced.Load() == 0)

			for _, u := range segments {
				require.NoError(t, l.Delete(t.Context(), u))
			}
			found, err := l.read(0)
			require.NoError(t, err)
			require.Len(t, found, len(segments)*recordsPerSegment)
		})
	}
}

func TestDeletionPausesBesideCallers(t *testing.T) {
	for _, c := range []struct {
		hasCallers   bool
		spanMillis   int64
		takes, pause time.Duration
	}{
		{false, 1000, time.Millisecond, 0},
		{true, 1000, time.Millisecond, deletePauseFactor * time.Millisecond},
		{true, 1000, time.Second, maxDeletePause},
		{true, 12, 3 * time.Millisecond, 3 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newLone(t)
			segment := l.finish(l.begin(LogSegment, 1, 1+c.spanMillis))
			dir := l.bucket.(*DirBucket)
			dir.FS = vfs.Faulty(dir.FS, func(vfs.Op) error {
				time.Sleep(c.takes)
				return nil
			})
			l.NeedsShortTransfers = func() bool { return c.hasCallers }
			began := time.Now()
			require.NoError(t, l.Delete(t.Context(), segment))
			require.Equal(t, c.takes+c.pause, time.Since(began))
		})
	}
}
