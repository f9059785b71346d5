package archiver_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/kvtest"
)

// A thinBucket lies behind a link whose bytes a second the requests share evenly.
type thinBucket struct {
	*kvtest.Bucket
	rate              int64
	requests, carried atomic.Int64
}

func (b *thinBucket) carry(ctx context.Context, bytes int) error {
	b.requests.Add(1)
	defer b.requests.Add(-1)
	for left := int64(bytes); left > 0; {
		share := b.rate / b.requests.Load()
		step := min(left, share)
		if err := run.Pause(ctx, time.Duration(step)*time.Second/time.Duration(share)); err != nil {
			return err
		}
		left -= step
		b.carried.Add(step)
	}
	return nil
}

func (b *thinBucket) Put(ctx context.Context, name string, data []byte) error {
	if err := b.carry(ctx, len(data)); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, name, data)
}

func (b *thinBucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	if err := b.carry(ctx, length); err != nil {
		return nil, err
	}
	return b.Bucket.Get(ctx, name, offset, length)
}

func TestArchiveOverThinLink(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Bucket = &thinBucket{Bucket: w.bucket, rate: 60_000}
		w.configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 256 << 20 }
		w.found(0, 1, 2)
		w.put("k", 100, 10_000)
		w.await("fault", time.Minute, func() bool { return w.status().Fault != "" })
		w.NotContains(w.status().Fault, "credentials")
		w.archived(5 * time.Minute)
	})
}

func TestRestoreOverThinLink(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.Partitions = 2 }
		w.found(0, 1, 2)
		w.put("k", 100, 10_000)
		w.archived(time.Minute)
		w.loseAll()
		thin := &thinBucket{Bucket: w.bucket, rate: 30_000}
		w.restore.Bucket = thin
		w.start(3, 4, 5)
		for began := time.Now(); w.db().Health(w.ctx) != nil; time.Sleep(10 * time.Second) {
			w.Less(time.Since(began), 20*time.Minute, "%d bytes were fetched: %v", thin.carried.Load(), w.db().Health(w.ctx))
		}
		w.Settle()
		w.holds(w.db(), w.model)
	})
}

// TestPatchesCatchUpBetweenBursts has a backlog that takes longer to upload than the time between two bursts, each of
// which overflows the buffer.
func TestPatchesCatchUpBetweenBursts(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 16 << 20 }
		w.found(0)
		w.put("old", 50, 10)
		w.archived(3 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.put("backlog", 600, 50_000)
		w.bucket.SetFaults(kvtest.BucketFaults{BytesPerSecond: 150_000})
		began := time.Now()
		for burst := 0; !w.status().RestorableUntil.After(began); burst++ {
			w.Less(burst, 10, "%v", w.status())
			w.put(fmt.Sprint("burst", burst, "-"), 30, 100_000)
			w.delete(fmt.Sprint("old", burst))
			w.delete(fmt.Sprint("backlog", burst))
			w.purge()
			time.Sleep(90 * time.Second)
		}
		w.archived(time.Minute)
		w.covers()
	})
}
