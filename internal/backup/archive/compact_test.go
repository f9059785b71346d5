package archive

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A tail in the middle of a stream is lost. A fold of the others would claim its times.
func TestNoFoldSpansAGap(t *testing.T) {
	r := newTrio(t)
	tails := []*Upload{r.logSegment(ownerA, 10, 20), r.logSegment(ownerA, 20, 30), r.logSegment(ownerA, 40, 50)}
	require.Equal(t, tails[:2], NextSegmentsToCompact(tails, true, time.Hour))
	require.Empty(t, NextSegmentsToCompact(tails[1:], true, time.Hour))
}

// A garblingBucket changes the last byte of each object that it is given.
type garblingBucket struct{ Bucket }

func (b garblingBucket) Put(ctx context.Context, name string, data []byte) error {
	data = slices.Clone(data)
	data[len(data)-1] ^= 1
	return b.Bucket.Put(ctx, name, data)
}

// The caller of Fold deletes the tails as soon as it has succeeded.
func TestAFoldFailsIfTheBucketGarblesIt(t *testing.T) {
	r := newTrio(t)
	tails := []*Upload{r.logSegment(ownerA, 10, 20, plain("k", 15, nil)), r.logSegment(ownerA, 20, 30)}
	before := r.objects()
	r.bucket = garblingBucket{r.bucket}
	_, err := r.CompactLogSegments(t.Context(), tails, 99, t.Context().Err)
	require.ErrorContains(t, err, "other bytes than it was sent")
	require.Equal(t, before, r.objects())
}
