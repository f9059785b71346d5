package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
)

const retryPause = 200 * time.Millisecond

// A retrier lets long work outlast failures that pass, such as the restart of a node.
type retrier struct {
	out      *output
	patience time.Duration
	since    time.Time // of the first failure after the last success
}

func (r *remote) retrier(out *output) retrier { return retrier{out: out, patience: r.options.Timeout} }

// again takes the result of each step, and waits a little if it is worth repeating.
func (r *retrier) again(ctx context.Context, err error) bool {
	if !kvstore.Retryable(err) {
		r.since = time.Time{}
		return false
	}
	if r.since.IsZero() {
		r.since = time.Now()
		r.out.notef("trying again for up to %v: %v", r.patience, err)
	}
	return time.Since(r.since) < r.patience && pause(ctx, retryPause)
}

// scan goes on behind the last item after a failure.
func (r retrier) scan(ctx context.Context, kv kvstore.KV, level kvstore.Consistency, prefix, after string, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		for more := true; more; {
			more = false
			all := append([]kvstore.ScanOption{level, kvstore.Prefix(prefix), kvstore.Cursor(after)}, opts...)
			for it, err := range kv.Scan(ctx, all...) {
				more = r.again(ctx, err)
				if more || !yield(it, suggestOne(err, level)) {
					break
				}
				if err == nil {
					after = it.Key
				}
			}
		}
	}
}

// suggestOne adds the way out to the error of a read that too few replicas answered.
func suggestOne(err error, level kvstore.Consistency) error {
	if level == kvstore.One || errors.As(err, new(*archive.BucketError)) || (!errors.Is(err, kvstore.ErrUnavailable) && !errors.Is(err, kvstore.ErrTimeout)) {
		return err
	}
	return fmt.Errorf("%w\n--level one needs only one replica of a key, but may miss recent writes and deletions", err)
}

// pause waits, and reports whether ctx lasted.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
