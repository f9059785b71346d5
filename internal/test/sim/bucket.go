package sim

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/kvtest"
)

// A ThrottledBucket is a bucket behind a slow network link. Concurrent requests share the bandwidth evenly, as TCP
// connections do.
type ThrottledBucket struct {
	*kvtest.Bucket
	// BytesPerSecond is the link's bandwidth. Zero means unlimited.
	BytesPerSecond atomic.Int64
	// Carried counts the bytes that have crossed the link, including those of canceled requests.
	Carried atomic.Int64

	// requests is the number of transfers in progress.
	requests atomic.Int64
}

// Put stores an object after the simulated transfer time.
func (b *ThrottledBucket) Put(ctx context.Context, name string, data []byte) error {
	if err := b.simulateTransfer(ctx, len(data)); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, name, data)
}

// Get reads from an object and returns after the simulated transfer time.
func (b *ThrottledBucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	data, err := b.Bucket.Get(ctx, name, offset, length)
	if err != nil {
		return nil, err
	}
	if err := b.simulateTransfer(ctx, len(data)); err != nil {
		return nil, err
	}
	return data, nil
}

// simulateTransfer waits for as long as the bytes take to cross the link. It recomputes the request's share of the
// bandwidth every second.
func (b *ThrottledBucket) simulateTransfer(ctx context.Context, bytes int) error {
	b.requests.Add(1)
	defer b.requests.Add(-1)
	for left := int64(bytes); left > 0; {
		rate := b.BytesPerSecond.Load()
		if rate == 0 {
			break
		}
		share := max(rate/b.requests.Load(), 1)
		step := min(left, share)
		if err := run.Pause(ctx, time.Duration(step)*time.Second/time.Duration(share)); err != nil {
			return err
		}
		left -= step
		b.Carried.Add(step)
	}
	return nil
}
