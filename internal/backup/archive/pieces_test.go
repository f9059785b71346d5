package archive

import (
	"crypto/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
