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
	// maxInsisting bounds how long a call is repeated while the members change.
	maxInsisting = 20 * time.Second
	// In a play a call has so many attempts of such length. A write that went to a frozen node
	// holds its caller up for the whole of one.
	maxPlayAttempts, maxPlayCall = 3, 2 * time.Second
)

// put writes the next version of the entry at its home and keeps account of it.
func (t *tour) put(ctx context.Context, e *entry) {
	value, err := e.next()
	if err != nil {
		t.problem("read a file: %v", err)
		return
	}
	kv, level := t.home(e)
	began := time.Now()
	unsure := false
	err = t.insist(ctx, func() error {
		_, err := kv.Put(ctx, e.key, value, level)
		unsure = unsure || (err != nil && kvstore.OutcomeOf(err) != kvstore.NotApplied)
		return err
	})
	if err == nil {
		t.latencies.add(kind{"put", level}, time.Since(began))
		t.score.acked.Add(1)
		e.acknowledged()
		return
	}
	if unsure {
		e.unsure()
	}
	t.failed(ctx, "put "+e.key, err)
}

// get reads the entry and judges the answer. mustSee says that an older version
// than the last acknowledged one is a loss.
func (t *tour) get(ctx context.Context, from kvstore.KV, e *entry, level kvstore.Consistency, mustSee bool) {
	began := time.Now()
	var item kvstore.Item
	err := t.insist(ctx, func() (err error) {
		item, err = from.Get(ctx, e.key, level)
		return err
	})
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		t.failed(ctx, fmt.Sprintf("get %s at %v", e.key, level), err)
		return
	}
	t.latencies.add(kind{"get", level}, time.Since(began))
	t.compare(e, item.Value, err == nil, level, mustSee)
}

// insist makes a call, and repeats it after a retryable error as far as the tour allows. The
// client never repeats a write that may have been applied. The demo can, since it sends the same
// value again and nobody else writes the key.
func (t *tour) insist(ctx context.Context, call func() error) error {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := call()
		if err == nil || !kvstore.Retryable(err) || !t.mayRepeat(began, attempt) || wait(ctx, probeEvery) != nil {
			return err
		}
		t.score.repeated.Add(1)
	}
}

// mayRepeat reports whether a call that has failed so many times gets another attempt.
func (t *tour) mayRepeat(began time.Time, attempts int) bool {
	switch {
	case t.play:
		return attempts < maxPlayAttempts
	case t.resizes():
		return time.Since(began) < maxInsisting
	}
	// A call that was under way when the node was killed may have had it as its coordinator.
	// Nothing excuses any other.
	killed := t.killed.Load()
	return attempts == 1 && killed != nil && began.Before(killed.Add(killNoticed))
}

// failed counts a call that did not succeed.
func (t *tour) failed(ctx context.Context, call string, err error) {
	switch {
	case ctx.Err() != nil:
	case t.play && kvstore.Retryable(err): // a player may take the quorum away
		t.score.refused.Add(1)
	default:
		t.problem("%s: %v", call, err)
	}
}

// compare keeps account of what a read returned.
func (t *tour) compare(e *entry, value []byte, found bool, level kvstore.Consistency, mustSee bool) {
	t.score.read.Add(1)
	switch e.judge(value, found) {
	case wrong:
		t.score.wrong.Add(1)
		t.score.note(fmt.Sprintf("get %s at %v: %d bytes that nobody wrote", e.key, level, len(value)))
	case stale:
		if !mustSee {
			t.score.staleAtOne.Add(1)
			return
		}
		if !e.lost {
			e.lost = true
			t.score.lost.Add(1)
		}
		t.score.note(fmt.Sprintf("get %s at %v: version %d, but %d was acknowledged (found %v)", e.key, level, e.version(value), e.acked, found))
	}
}

// problem counts a request that failed.
func (t *tour) problem(format string, a ...any) {
	t.score.errors.Add(1)
	t.score.note(fmt.Sprintf(format, a...))
}

// each calls do for the entries in order, many at a time, until ctx is over or too many
// requests have failed. It tells how many it got to.
func (t *tour) each(ctx context.Context, entries []entry, do func(*entry)) int {
	var next atomic.Int64
	var wg sync.WaitGroup
	t.progress.expect(len(entries))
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
