package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
)

const (
	// retryTimeout bounds how long a call is repeated while the members change.
	retryTimeout = 20 * time.Second
	// In a play a call has so many attempts of such length. A write that went to a frozen node
	// holds its caller up for the whole of one.
	maxPlayAttempts, playCallTimeout = 3, 2 * time.Second
)

// put writes the next version of the entry at its home and keeps account of it.
func (t *tour) put(ctx context.Context, e *ledgerEntry) {
	value, err := e.nextVersion()
	if err != nil {
		t.recordError("read a file: %v", err)
		return
	}
	kv, level := t.clientFor(e)
	began := time.Now()
	unsure := false
	err = t.callWithRetries(ctx, func() error {
		_, err := kv.Put(ctx, e.key, value, level)
		unsure = unsure || (err != nil && kvstore.OutcomeOf(err) != kvstore.NotApplied)
		return err
	})
	if err == nil {
		t.latencies.add(callKind{"put", level}, time.Since(began))
		t.score.acked.Add(1)
		e.markAcknowledged()
		return
	}
	if unsure {
		e.markOutcomeUnknown()
	}
	t.recordFailedCall(ctx, "put "+e.key, err)
}

// get reads the entry and judges the answer. mustSee says that an older version
// than the last acknowledged one is a loss.
func (t *tour) get(ctx context.Context, from kvstore.KV, e *ledgerEntry, level kvstore.Consistency, mustSee bool) {
	began := time.Now()
	var item kvstore.Item
	err := t.callWithRetries(ctx, func() (err error) {
		item, err = from.Get(ctx, e.key, level)
		return err
	})
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		t.recordFailedCall(ctx, fmt.Sprintf("get %s at %v", e.key, level), err)
		return
	}
	t.latencies.add(callKind{"get", level}, time.Since(began))
	t.verifyRead(e, item.Value, err == nil, level, mustSee)
}

// callWithRetries makes a call, and repeats it after a retryable error as far as the tour allows. The
// client never repeats a write that may have been applied. The demo can, since it sends the same
// value again and nobody else writes the key.
func (t *tour) callWithRetries(ctx context.Context, call func() error) error {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := call()
		if err == nil || !kvstore.Retryable(err) || !t.mayRetry(began, attempt) || sleep(ctx, retryInterval) != nil {
			return err
		}
		t.score.retries.Add(1)
	}
}

// mayRetry reports whether a call that has failed so many times gets another attempt.
func (t *tour) mayRetry(began time.Time, attempts int) bool {
	switch {
	case t.play:
		return attempts < maxPlayAttempts
	case t.changesMembers():
		return time.Since(began) < retryTimeout
	}
	// A call that was under way when the node was killed may have had it as its coordinator.
	// Nothing excuses any other.
	killed := t.killed.Load()
	return attempts == 1 && killed != nil && began.Before(killed.Add(killDetectionTime))
}

// recordFailedCall counts a call that did not succeed.
func (t *tour) recordFailedCall(ctx context.Context, call string, err error) {
	switch {
	case ctx.Err() != nil:
	case t.play && kvstore.Retryable(err): // a player may take the quorum away
		t.score.refused.Add(1)
	default:
		t.recordError("%s: %v", call, err)
	}
}

// verifyRead keeps account of what a read returned.
func (t *tour) verifyRead(e *ledgerEntry, value []byte, found bool, level kvstore.Consistency, mustSee bool) {
	t.score.read.Add(1)
	switch e.checkRead(value, found) {
	case readWrong:
		t.score.wrong.Add(1)
		t.score.addProblem(fmt.Sprintf("get %s at %v: %d bytes that nobody wrote", e.key, level, len(value)))
	case readStale:
		if !mustSee {
			t.score.staleAtOne.Add(1)
			return
		}
		if !e.lost {
			e.lost = true
			t.score.lost.Add(1)
		}
		t.score.addProblem(fmt.Sprintf("get %s at %v: version %d, but %d was acknowledged (found %v)", e.key, level, e.parseVersion(value), e.acked, found))
	}
}

// recordError counts a request that failed.
func (t *tour) recordError(format string, a ...any) {
	t.score.errors.Add(1)
	t.score.addProblem(fmt.Sprintf(format, a...))
}

// forEachEntry calls do for the entries in order, many at a time, until ctx is over or too many
// requests have failed. It tells how many it got to.
func (t *tour) forEachEntry(ctx context.Context, entries []ledgerEntry, do func(*ledgerEntry)) int {
	var next atomic.Int64
	var wg sync.WaitGroup
	t.progress.setTotal(len(entries))
	for range t.callers {
		wg.Go(func() {
			for ctx.Err() == nil && t.score.errors.Load() < maxErrors {
				i := int(next.Add(1)) - 1
				if i >= len(entries) {
					return
				}
				do(&entries[i])
				t.progress.done.Add(1)
			}
		})
	}
	wg.Wait()
	return min(int(next.Load()), len(entries))
}
