package sim

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/kvtest"
)

// A ThinBucket lies behind a link whose bandwidth the requests share evenly, as TCP connections do.
type ThinBucket struct {
	*kvtest.Bucket
	// BytesPerSecond is the bandwidth. 0 is any.
	BytesPerSecond atomic.Int64
	// Carried counts the bytes that have crossed the link, also those of requests that were given up.
	Carried atomic.Int64

	requests atomic.Int64 // under way
}

// Put is that of kvstore.Bucket.
func (b *ThinBucket) Put(ctx context.Context, name string, data []byte) error {
	if err := b.simulateTransfer(ctx, len(data)); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, name, data)
}

// Get is that of kvstore.Bucket.
func (b *ThinBucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	data, err := b.Bucket.Get(ctx, name, offset, length)
	if err != nil {
		return nil, err
	}
	if err := b.simulateTransfer(ctx, len(data)); err != nil {
		return nil, err
	}
	return data, nil
}

// simulateTransfer waits until so many bytes have crossed the link. A request's share is set anew each second.
func (b *ThinBucket) simulateTransfer(ctx context.Context, bytes int) error {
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
