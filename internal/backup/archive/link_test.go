package archive

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
)

// A slowBucket takes some time for each put, and lists nothing at once. While it is frozen it answers neither.
type slowBucket struct {
	Bucket
	putTakes time.Duration
	frozen   atomic.Bool
}

func (b *slowBucket) answerAfter(ctx context.Context, d time.Duration) error {
	if b.frozen.Load() {
		d = 24 * time.Hour
	}
	return run.Pause(ctx, d)
}

func (b *slowBucket) Put(ctx context.Context, _ string, _ []byte) error {
	return b.answerAfter(ctx, b.putTakes)
}

func (b *slowBucket) List(ctx context.Context, _ string) ([]string, error) {
	return nil, b.answerAfter(ctx, 0)
}

func TestFrozenBucketGetsOnlyTheUsualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, data := &slowBucket{putTakes: time.Minute}, make([]byte, 2*expectedBytesPerSecond)
		r := NewBucketClient(b, nil)
		require.NoError(t, r.putWithLongRetry(t.Context(), "slow", data))

		b.frozen.Store(true)
		began := time.Now()
		require.ErrorContains(t, r.put(t.Context(), "frozen", data), "does not answer")
		require.Equal(t, baseRequestTimeout+2*time.Second, time.Since(began))
	})
}

func TestRequestThatHangsBesideQuickOnesEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewBucketClient(&slowBucket{}, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		large := bucketRequest{verb: "written", link: &r.uplink, bytes: expectedBytesPerSecond, tries: fewTries}
		tries := atomic.Int32{}
		_, err := requestWithRetries(ctx, r, large, func(ctx context.Context) (any, error) {
			tries.Add(1)
			r.uplink.RecordReply(r.uplink.CurrentLevel(), 0, time.Second)
			return nil, run.Pause(ctx, 24*time.Hour)
		})
		require.ErrorContains(t, err, "does not answer")
		require.EqualValues(t, 7, tries.Load())
	})
}
