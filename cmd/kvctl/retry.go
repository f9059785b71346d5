package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
)

const retryPause = 200 * time.Millisecond

// A retrier lets a long-running command survive transient failures, such as a node restart.
type retrier struct {
	out     *output
	timeout time.Duration
	// failingSince is the time of the first failure since the last success.
	failingSince time.Time
}

func (r *remote) newRetrier(out *output) retrier {
	return retrier{out: out, timeout: r.options.Timeout}
}

// waitToRetry reports whether to retry after err, and sleeps briefly if so. Call it after successes too, which
// resets the timeout.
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

// scan is like kv.Scan, but resumes after the last item when a transient failure occurs.
func (r retrier) scan(
	ctx context.Context, kv kvstore.KV, level kvstore.Consistency, prefix, after string, opts ...kvstore.ScanOption,
) iter.Seq2[kvstore.Item, error] {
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
					after = string(it.Cursor())
				}
			}
		}
	}
}

// suggestLevelOne adds a hint about --level one to the error of a read that too few replicas answered.
func suggestLevelOne(err error, level kvstore.Consistency) error {
	if level == kvstore.One || errors.As(err, new(*archive.BucketError)) {
		return err
	}
	if !errors.Is(err, kvstore.ErrUnavailable) && !errors.Is(err, kvstore.ErrTimeout) {
		return err
	}
	return fmt.Errorf("%w\n--level one needs only one replica of a key, but may miss recent writes and deletions", err)
}

// sleepContext sleeps for d. It returns false if ctx is done first.
func sleepContext(ctx context.Context, d time.Duration) bool { return run.Pause(ctx, d) == nil }
