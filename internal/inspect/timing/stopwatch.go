package timing

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/load/room"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/report"
)

// A Kind is a kind of call.
type Kind uint8

// These are the kinds of calls.
const (
	Get Kind = iota
	GetMany
	Scan
	Put // Put and all later kinds are writes
	Delete
	Update
	Apply
	Mutate
)

func (c Kind) isWrite() bool { return c >= Put }

// A Stopwatch times one call. When stopped, it updates the latency histograms, the hot-key statistics and the log
// of slow calls.
type Stopwatch struct {
	rec   *Recorder
	began time.Time
	// InFunction is the time spent in the user's Update callback. queued is how long a Redis command waited behind
	// other commands on the same key.
	InFunction, queued time.Duration
	running            bool
	call               Kind
	level              coord.Level // may be Default
}

// Start returns a running stopwatch.
func (rec *Recorder) Start(call Kind, level coord.Level) Stopwatch {
	return Stopwatch{rec: rec, began: time.Now(), running: true, call: call, level: level}
}

// InitForGetCall initializes s for a Get. It starts the stopwatch only if latency measurement is on. Otherwise the
// Get starts it later if needed, so that a fast read from memory avoids reading the clock.
func (s *Stopwatch) InitForGetCall(rec *Recorder, level coord.Level) {
	s.rec = rec
	s.level = level
	if rec.latencies.Load() != nil {
		s.Start()
	}
}

// Start starts the stopwatch unless it is running.
func (s *Stopwatch) Start() { s.StartAt(time.Now()) }

// StartAt is like Start for a caller that has just read the clock.
func (s *Stopwatch) StartAt(now time.Time) {
	if !s.running {
		s.running = true
		s.began = now
	}
}

// Elapsed returns the time since the start, or 0 if s is not running.
func (s *Stopwatch) Elapsed() time.Duration {
	if !s.running {
		return 0
	}
	return time.Since(s.began)
}

// RecordSingleKeyCall records the latency and result of a single-key call. err is the error that the caller receives.
func (s *Stopwatch) RecordSingleKeyCall(ctx context.Context, key string, err error) {
	if shared := s.rec.redisBatchOf(ctx); shared != nil {
		shared.recordStoreCall(s, []error{err})
		return
	}
	s.rec.HotKeys.RecordAccess(key, s.call.isWrite())
	if !s.running {
		return
	}
	took := time.Since(s.began)
	s.rec.recordLatency(s.call, s.level, took)
	if s.rec.isSlowOrFailed(took, err) {
		s.rec.countFailedCall(ctx, took, err)
		if s.isPartOfFlood(took, err) {
			return
		}
		s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(key)}, []string{key}, err)
	}
}

// RecordBatchCall records the latency and results of a multi-key call. failed[i] is the error that the caller receives
// for keys[i], or nil.
func (s *Stopwatch) RecordBatchCall(ctx context.Context, keys []string, failed []error) {
	if shared := s.rec.redisBatchOf(ctx); shared != nil {
		shared.keys = keys
		shared.recordStoreCall(s, failed)
		return
	}
	took := s.Elapsed()
	s.rec.recordLatency(s.call, s.level, took)
	if len(keys) == 0 || (s.call == GetMany && room.Of(ctx).Short()) {
		// Do not add the keys to the hot-key statistics. A read that exceeded the server's memory budget is
		// retried, and the retry counts them.
		return
	}
	for i, key := range keys {
		if failed[i] == nil || s.rec.config.CheckKey(key) == nil {
			s.rec.HotKeys.RecordAccess(key, s.call.isWrite())
		}
	}
	shown := max(slices.IndexFunc(failed, func(err error) bool { return s.rec.failureKind(err) != nil }), 0)
	if s.rec.isSlowOrFailed(took, failed[shown]) {
		s.rec.countFailedCall(ctx, took, failed...)
		if s.isPartOfFlood(took, failed[shown]) {
			return
		}
		s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(keys[shown]), Keys: len(keys)}, keys, failed[shown])
	}
}
