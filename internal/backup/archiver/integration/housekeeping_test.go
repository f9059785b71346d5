//go:build system || invariants

package integration_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
)

// A deleteBlockingBucket delays all deletes until resumed is closed, which stalls the compaction of log segments.
type deleteBlockingBucket struct {
	kvstore.Bucket
	resumed <-chan struct{}
}

func (b deleteBlockingBucket) Delete(ctx context.Context, name string) error {
	<-b.resumed
	return b.Bucket.Delete(ctx, name)
}

func TestBacklogOfSmallSegmentsIsClearedGraduallyBesideLightCallers(t *testing.T) {
	inWorld(t, func(w *world) {
		blocked, resume := context.WithCancel(w.ctx)
		defer resume()
		w.archive.Bucket = deleteBlockingBucket{w.bucket, blocked.Done()}
		w.archive.Every = 20 * time.Millisecond
		w.configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 256 << 20 }
		w.found(0)
		w.archived(3 * time.Second)
		writeUntilSegments := func(n int) {
			for len(w.names("-tail-")) < n {
				w.put("k", 1, 10)
				time.Sleep(w.archive.Every)
			}
		}

		// The first compaction stalls. The second rewrites 18 MiB, while over 128 small segments wait.
		writeUntilSegments(archive.SegmentsPerCompaction)
		for range 12 {
			w.put("k", 12, 128<<10)
			time.Sleep(w.archive.Every)
		}
		writeUntilSegments(12 * archive.SegmentsPerCompaction)
		newest := slices.Max(w.names("-tail-"))

		resume()
		began := time.Now()
		w.await("compaction of the backlog", 20*time.Second, func() bool {
			w.put("k", 1, 10)
			return len(w.names(newest)) == 0
		})
		// With its reads, the work counts as about 24 MiB. The burst covers 16 MiB, and the rest moves at 1 MiB/s.
		w.Greater(time.Since(began), 6*time.Second)
		w.Less(len(w.names("-tail-")), 128)
		w.covers()
	})
}
