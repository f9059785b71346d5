package timing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/report"
)

// floodSize is more calls than the slow-call log holds.
const floodSize = 200

func newTestRecorder() *Recorder {
	rec := new(Recorder)
	rec.Init(Config{
		Store:            new(store.Store),
		Coord:            new(coord.Coordinator),
		CheckKey:         func(string) error { return nil },
		IsServing:        func() bool { return true },
		ToPublicError:    func(err error) error { return err },
		IsUnmetCondition: func(error) bool { return false },
		ReplicaErrors:    func(error) []coord.ReplicaError { return nil },
	})
	rec.Failures.CountKeys = func() uint64 { return 0 }
	return rec
}

func countLogged(rec *Recorder, kind error) (n int) {
	for _, c := range rec.SlowLog.Recent(time.Now(), nil) {
		if c.Error == failureLabel(kind) {
			n++
		}
	}
	return n
}

func TestFloodOfFailuresIsCountedButCostsLess(t *testing.T) {
	ctx := context.Background()
	for name, fail := range map[string]func(*Recorder, error){
		"single key": func(rec *Recorder, err error) {
			s := rec.Start(Put, coord.Quorum)
			s.RecordSingleKeyCall(ctx, "key", err)
		},
		"batch": func(rec *Recorder, err error) {
			s := rec.Start(Apply, coord.Quorum)
			s.RecordBatchCall(ctx, []string{"a", "b"}, []error{nil, err})
		},
		"scan": func(rec *Recorder, err error) {
			s := rec.Start(Scan, coord.Quorum)
			timer := rec.NewScanTimer("prefix")
			timer.RecordPage(ctx, &s, err)
		},
		"Redis command": func(rec *Recorder, err error) { rec.ShareCall(ctx).RecordCommand("key", true, 0, err) },
	} {
		synctest.Test(t, func(t *testing.T) {
			rec := newTestRecorder()
			const runs = 20
			logged := testing.AllocsPerRun(runs, func() { fail(rec, errs.Overloaded) })
			for range floodSize {
				fail(rec, errs.Overloaded)
			}
			flooded := testing.AllocsPerRun(runs, func() { fail(rec, errs.Overloaded) })
			t.Logf("%s: %v allocations if logged, %v in a flood", name, logged, flooded)
			require.Less(t, flooded, logged, name)
			require.EqualValues(t, floodSize+2*(runs+1), rec.Failures.LastMinute().FailedCalls, name)

			fail(rec, errs.ClockSkew)
			for range floodSize {
				fail(rec, errs.Overloaded)
			}
			require.Equal(t, 1, countLogged(rec, errs.ClockSkew), "%s: the flood neither hides nor evicts another failure", name)
		})
	}
}

func TestFloodOfForwardedFailuresAllocatesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rec := newTestRecorder()
		for range floodSize {
			rec.SlowLog.Add(report.SlowCall{Time: time.Now(), Call: "put", Seconds: 1, Error: failureLabel(errs.Timeout)})
		}
		w := &coord.Write{Op: coord.OpPut, Key: "key"}
		began := time.Now().Add(-time.Second)
		require.Zero(t, testing.AllocsPerRun(10, func() { rec.LogForwardedCallIfSlow(w, began, errs.Timeout) }))
	})
}

func TestLoggedScanShowsItsFailureDuringAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rec := newTestRecorder()
		for range floodSize {
			rec.SlowLog.Add(report.SlowCall{Time: time.Now(), Call: "scan", Seconds: 1, Error: failureLabel(errs.Timeout)})
		}
		full := countLogged(rec, errs.Timeout)
		timer := rec.NewScanTimer("prefix")
		timer.total = activity.ScanTotal{Took: time.Second}
		s := rec.Start(Scan, coord.Quorum)
		timer.RecordPage(t.Context(), &s, nil)
		require.Equal(t, full-1, countLogged(rec, errs.Timeout))
		timer.RecordPage(t.Context(), &s, errs.Timeout)
		require.Equal(t, full, countLogged(rec, errs.Timeout))
	})
}

func TestRedisCommandBeyondMaxCallsIsNoFailedCall(t *testing.T) {
	rec := newTestRecorder()
	rec.ShareCall(t.Context()).RecordCommand("key", true, 0, errs.TooManyCalls)
	require.Zero(t, rec.Failures.LastMinute().FailedCalls)
	require.Zero(t, rec.config.Coord.Counts.FailedWrites.Load())
	require.Empty(t, rec.SlowLog.Recent(time.Now(), nil))
}

func TestRedisCommandThatExpiredInItsQueueIsAFailedCall(t *testing.T) {
	rec := newTestRecorder()
	expired, cancel := context.WithTimeout(t.Context(), -time.Second)
	defer cancel()
	batch := rec.ShareCall(expired)
	s := rec.Start(Update, coord.Quorum)
	s.RecordSingleKeyCall(batch, "key", errs.Timeout)
	batch.RecordCommand("key", true, 0, errs.Timeout)
	require.EqualValues(t, 1, rec.config.Coord.Counts.FailedWrites.Load())
}
