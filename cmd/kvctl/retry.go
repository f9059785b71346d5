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
	out          *output
	timeout      time.Duration
	failingSince time.Time // of the first failure after the last success
}

func (r *remote) newRetrier(out *output) retrier {
	return retrier{out: out, timeout: r.options.Timeout}
}

// waitToRetry takes the result of each step, and waits a little if it is worth repeating.
func (r *retrier) waitToRetry(ctx context.Context, err error) bool {
	if !kvstore.Retryable(err) {
		r.failingSince = time.Time{}
		return false
	}
	if r.failingSince.IsZero() {
		r.failingSince = time.Now()
		r.out.notef("trying again for up to %v: %v", r.timeout, err)
	}
	return time.Since(r.failingSince) < r.timeout && sleepContext(ctx, retryPause)
}

// scan goes on behind the last item after a failure.
func (r retrier) scan(ctx context.Context, kv kvstore.KV, level kvstore.Consistency, prefix, after string, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		for more := true; more; {
			more = false
			all := append([]kvstore.ScanOption{level, kvstore.Prefix(prefix), kvstore.Cursor(after)}, opts...)
			for it, err := range kv.Scan(ctx, all...) {
				more = r.waitToRetry(ctx, err)
				if more || !yield(it, suggestLevelOne(err, level)) {
					break
				}
				if err == nil {
					after = it.Key
				}
			}
		}
	}
}

// suggestLevelOne adds the way out to the error of a read that too few replicas answered.
func suggestLevelOne(err error, level kvstore.Consistency) error {
	if level == kvstore.One || errors.As(err, new(*archive.BucketError)) || (!errors.Is(err, kvstore.ErrUnavailable) && !errors.Is(err, kvstore.ErrTimeout)) {
		return err
	}
	return fmt.Errorf("%w\n--level one needs only one replica of a key, but may miss recent writes and deletions", err)
}

// sleepContext waits, and reports whether ctx lasted.
func sleepContext(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
