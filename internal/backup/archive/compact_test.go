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

func TestCompactionBoundsRewritesAndSegments(t *testing.T) {
	for name, c := range map[string]struct {
		size      func(second int64) int64
		maxPasses int64
	}{
		"bulk load": {func(int64) int64 { return 4 << 20 }, 1},
		"steady":    {func(int64) int64 { return 512 << 10 }, 2},
		"bursts":    {func(second int64) int64 { return 1000 + (second/90%7/6)*(4<<20) }, 2},
	} {
		var segments []*Upload
		var logged, rewritten int64
		for second := range int64(10_000) {
			segments = append(segments, &Upload{Name: Name{From: second, Through: second + 1}, Header: Header{Bytes: c.size(second)}})
			logged += c.size(second)
			inputs := NextSegmentsToCompact(segments, false, time.Hour)
			if inputs == nil {
				continue
			}
			output := &Upload{Name: Name{From: inputs[0].From}}
			for _, u := range inputs {
				output.Through = u.Through
				output.Bytes += u.Bytes
				output.Level = max(output.Level, u.Level+1)
			}
			rewritten += output.Bytes
			first := slices.Index(segments, inputs[0])
			segments = slices.Replace(segments, first, first+len(inputs), output)
		}
		require.LessOrEqual(t, rewritten, c.maxPasses*logged, name)
		require.Less(t, int64(len(segments)), 100+logged/finalSegmentBytes, name)
	}
}
