package archive

import (
	"bytes"
	"context"
	"time"

	"example.com/kvstore/internal/base/run"
)

// Writing a whole object to a directory, or reading it back, occupies a core and the disk for many milliseconds. A
// node whose callers would notice that works in pieces instead. Other buckets charge for each request, and the network
// already divides their transfers.
const (
	pieceBytes = 256 << 10
	piecePause = time.Millisecond
	// After maxPiecewiseReadTime, the rest of an object is read at once. On a network mount, each piece costs several
	// round trips.
	maxPiecewiseReadTime = 100 * time.Millisecond

	// A deletion stalls a disk that discards freed blocks. The pause after it is deletePauseFactor times as long, up
	// to maxDeletePause.
	deletePauseFactor = 4
	maxDeletePause    = 10 * time.Millisecond
)

func (r *BucketClient) transfersInPieces() bool {
	return r.Directory() != "" && r.NeedsShortTransfers != nil && r.NeedsShortTransfers()
}

// putOnce makes one attempt to store an object.
func (r *BucketClient) putOnce(ctx context.Context, name string, data []byte) error {
	if len(data) <= pieceBytes || !r.transfersInPieces() {
		return r.bucket.Put(ctx, name, data)
	}
	return r.bucket.(*DirBucket).put(name, data, pieceBytes, func() { _ = run.Pause(ctx, piecePause) })
}

// getOnce makes one attempt to read a part of an object.
func (r *BucketClient) getOnce(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	if length > pieceBytes || !r.transfersInPieces() {
		return r.bucket.Get(ctx, name, offset, length)
	}
	return r.bucket.(*DirBucket).get(name, offset, length, true)
}

// compactionWindowBytes returns how much a compaction reads of each input at once. The inputs cover the same tokens, so
// they all need their next read at about the same time.
func (r *BucketClient) compactionWindowBytes(inputs int) int {
	if r.transfersInPieces() {
		return PageBytes
	}
	return compactionReadAheadBytes / max(inputs, SegmentsPerCompaction)
}

// deleteAndPause deletes an object, and then leaves the disk to the node's callers for a moment.
func (r *BucketClient) deleteAndPause(ctx context.Context, name string, maxPause time.Duration) error {
	began := run.Now()
	if err := r.delete(ctx, name); err != nil {
		return err
	}
	if r.transfersInPieces() {
		_ = run.Pause(ctx, min(deletePauseFactor*run.Since(began), maxPause))
	}
	return nil
}

// hasStored reads an object back, and reports whether it has the given contents.
func (r *BucketClient) hasStored(ctx context.Context, name Name, want []byte) (bool, error) {
	step := len(want)
	if step > pieceBytes && r.transfersInPieces() {
		step = pieceBytes
	}
	began := run.Now()
	for off := 0; off < len(want); off += step {
		if run.Since(began) >= maxPiecewiseReadTime {
			step = len(want) - off
		}
		if off > 0 {
			_ = run.Pause(ctx, piecePause)
		}
		piece := want[off:min(off+step, len(want))]
		stored, err := r.get(ctx, name, off, len(piece))
		if err != nil || !bytes.Equal(stored, piece) {
			return false, err
		}
	}
	return true, nil
}
