package kvstore

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/activity"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/report"
)

// A redisBatchContext is the context in which a batch of Redis commands runs. One store call may serve many of the
// commands, so the context makes the node's metrics count commands instead of store calls. It implements
// bridge.SharedCall.
type redisBatchContext struct {
	context.Context
	// watch times the whole batch of Redis commands. It also holds the labels for the metrics: the kind and
	// consistency level of the batch's last write, or of the last read if nothing was written.
	watch stopwatch
	// keys holds the keys of the last GetMany or Apply made with this context.
	keys []string
	// reads and writes keep Redis commands from being counted twice in the node's metrics. They hold how many
	// operations and failures the store calls have already counted. RecordCommand counts only the excess.
	reads, writes struct{ calls, failures int }
	// took is how long the batch of Redis commands ran. It is valid once ended is set.
	took  time.Duration
	ended bool
}

type redisBatchKey struct{}

func (b dbInternals) ShareCall(ctx context.Context) bridge.SharedCall {
	if !b.db.hasRunRedisBatch.Load() {
		b.db.hasRunRedisBatch.Store(true)
	}
	return &redisBatchContext{Context: ctx, watch: b.db.startStopwatch(callGet, Default)}
}

func (db *DB) redisBatchOf(ctx context.Context) (c *redisBatchContext) {
	if db.hasRunRedisBatch.Load() {
		c, _ = ctx.Value(redisBatchKey{}).(*redisBatchContext)
	}
	return c
}

func (c *redisBatchContext) Value(key any) any {
	if key == (redisBatchKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// recordStoreCall records one store call that was made for a batch of Redis commands. results holds an error or nil for
// each key of that call.
func (c *redisBatchContext) recordStoreCall(s *stopwatch, results []error) {
	if len(results) == 1 && errors.Is(results[0], bridge.ErrNoBallot) {
		// Ignore an update that was refused because it cannot use Paxos. The node's metrics have not counted it,
		// and the Redis server will run the command again without Paxos.
		return
	}
	if s.call.isWrite() || !c.watch.call.isWrite() {
		c.watch.call = s.call
		c.watch.level = s.level
	}
	c.watch.inFunction += s.inFunction
	counted := &c.reads
	if s.call.isWrite() {
		counted = &c.writes
	}
	counted.calls += len(results)
	for _, err := range results {
		if failureKind(err) != nil {
			counted.failures++
		}
	}
}

func (c *redisBatchContext) RecordCommand(key string, isWrite bool, queued time.Duration, err error) {
	if !c.ended {
		c.ended = true
		c.took = c.watch.elapsed()
	}
	s := c.watch
	s.began = s.began.Add(-queued)
	s.queued = queued
	if s.db.checkKey(key) != nil {
		return
	}
	switch {
	case s.call == callApply:
		s.call = callPut
	case !isWrite:
		s.call = callGet
	case s.call == callGet && isWrite:
		// This write command only read its key and found nothing to change. Count it as an update anyway.
		s.call = callUpdate
		s.level = Default
	}
	c.countCommandInMetrics(s.call, err)
	s.db.hotKeys.RecordAccess(key, isWrite)
	took := c.took + queued
	s.db.recordLatency(s.call, s.level, took)
	if isSlowOrFailed(took, err) {
		s.db.countFailedCall(c, took, err)
		c.selectKeysForSlowCallLog()
		s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(key)}, append([]string{key}, c.keys...), err)
	}
}

// selectKeysForSlowCallLog reduces c.keys to a few keys on which this node had to wait during the batch. The slow-call
// log looks these keys up to explain each slow command, and looking up all keys would be expensive.
func (c *redisBatchContext) selectKeysForSlowCallLog() {
	const maxKept = 4
	db := c.watch.db
	var kept []string
	for _, key := range c.keys {
		if len(kept) < maxKept && db.coord.Owner().Waits.DelaysSince(key, c.watch.began) != nil {
			kept = append(kept, key)
		}
	}
	c.keys = kept
}

func (c *redisBatchContext) countCommandInMetrics(call callKind, err error) {
	counts := &c.watch.db.coord.Counts
	counted := &c.writes
	calls := &counts.Updates
	failures := &counts.FailedWrites
	switch call {
	case callGet:
		counted = &c.reads
		calls = &counts.Gets
		failures = &counts.FailedGets
	case callPut:
		calls = &counts.Puts
	case callDelete:
		calls = &counts.Deletes
	}
	incrementUnlessAlreadyCounted(calls, &counted.calls)
	if failureKind(err) != nil {
		incrementUnlessAlreadyCounted(failures, &counted.failures)
	}
}

func incrementUnlessAlreadyCounted(counter *atomic.Uint64, counted *int) {
	if *counted > 0 {
		*counted--
	} else {
		counter.Add(1)
	}
}
