package kvstore

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/activity"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/report"
)

// A stopwatch times one call. When stopped, it updates the latency histograms, the hot-key statistics and the log
// of slow calls.
type stopwatch struct {
	db    *DB
	began time.Time
	// inFunction is the time spent in the user's Update callback. queued is how long a Redis command waited behind
	// other commands on the same key.
	inFunction, queued time.Duration
	running            bool
	call               callKind
	level              Consistency // may be Default
}

func (db *DB) startStopwatch(call callKind, level Consistency) stopwatch {
	return stopwatch{db: db, began: run.Now(), running: true, call: call, level: level}
}

// initForGetCall initializes s for a Get. It starts the stopwatch only if latency measurement is on. Otherwise the
// Get starts it later if needed, so that a fast read from memory avoids reading the clock.
func (s *stopwatch) initForGetCall(db *DB, level Consistency) {
	s.db = db
	s.level = level
	if db.latencies.Load() != nil {
		s.start()
	}
}

// start starts the stopwatch unless it is running.
func (s *stopwatch) start() { s.startAt(run.Now()) }

// startAt is like start for a caller that has just read the clock.
func (s *stopwatch) startAt(now time.Time) {
	if !s.running {
		s.running = true
		s.began = now
	}
}

func (s *stopwatch) elapsed() time.Duration {
	if !s.running {
		return 0
	}
	return run.Since(s.began)
}

// recordSingleKeyCall records the latency and result of a single-key call. err is the error that the caller receives.
func (s *stopwatch) recordSingleKeyCall(ctx context.Context, key string, err error) {
	if shared := s.db.redisBatchOf(ctx); shared != nil {
		shared.recordStoreCall(s, []error{err})
		return
	}
	s.db.hotKeys.RecordAccess(key, s.call.isWrite())
	if !s.running {
		return
	}
	took := run.Since(s.began)
	s.db.recordLatency(s.call, s.level, took)
	if isSlowOrFailed(took, err) {
		s.db.countFailedCall(ctx, took, err)
		s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(key)}, []string{key}, err)
	}
}

// recordBatchCall records the latency and results of a multi-key call. failed[i] is the error that the caller receives
// for keys[i], or nil.
func (s *stopwatch) recordBatchCall(ctx context.Context, keys []string, failed []error) {
	if shared := s.db.redisBatchOf(ctx); shared != nil {
		shared.keys = keys
		shared.recordStoreCall(s, failed)
		return
	}
	took := s.elapsed()
	s.db.recordLatency(s.call, s.level, took)
	if len(keys) == 0 || (s.call == callGetMany && room.Of(ctx).Short()) {
		// Do not add the keys to the hot-key statistics. A read that exceeded the server's memory budget is
		// retried, and the retry counts them.
		return
	}
	for i, key := range keys {
		if failed[i] == nil || s.db.checkKey(key) == nil {
			s.db.hotKeys.RecordAccess(key, s.call.isWrite())
		}
	}
	shown := max(slices.IndexFunc(failed, func(err error) bool { return failureKind(err) != nil }), 0)
	if isSlowOrFailed(took, failed[shown]) {
		s.db.countFailedCall(ctx, took, failed...)
		s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(keys[shown]), Keys: len(keys)}, keys, failed[shown])
	}
}

// A scanTimer records the pages of a scan, so that the reports show the scan as one call.
type scanTimer struct {
	db     *DB
	prefix string
	name   report.Name
	from   uint64 // the token at which this request started
	total  activity.ScanTotal
	isNew  bool // the scan has yet to be counted in the hot-key statistics
}

func (db *DB) newScanTimer(prefix string) scanTimer {
	return scanTimer{db: db, prefix: prefix, name: activity.DisplayNameOfScan(prefix), isNew: true}
}

// resume continues the timing of an earlier request that has reached the scan's position, if there was one.
func (t *scanTimer) resume(scan *coord.Scan) {
	_, t.from = scan.Position()
	if t.from == 0 {
		return
	}
	if total, ok := t.db.scans.Resume(t.prefix, t.from); ok {
		t.total = total
		t.isNew = false
	}
}

// pause lets a later request continue the timing. more is false if the caller stopped within the last page.
func (t *scanTimer) pause(scan *coord.Scan, more bool) {
	_, to := scan.Position()
	if !more {
		to = math.MaxUint64
	}
	t.db.scans.Pause(t.prefix, t.from, to, t.total)
}

// readsAllKeys reports whether the scan covers the whole store. Separate calls are joined only for such scans, because
// listing a part of a group is cheap and frequent.
func (t *scanTimer) readsAllKeys() bool { return t.name.Kind == report.Prefix }

// recordPage records the page that s has timed. A slow scan updates its entry in the slow-call log after each page,
// because the caller may abandon it at any time.
func (t *scanTimer) recordPage(ctx context.Context, s *stopwatch, err error) {
	if t.isNew {
		t.isNew = false
		t.db.hotKeys.RecordScan(t.name)
	}
	took := s.elapsed()
	t.db.recordLatency(s.call, s.level, took)
	t.total.Took += took
	if !isSlowOrFailed(t.total.Took, err) {
		return
	}
	t.db.countFailedCall(ctx, took, err)
	hasFailed := failureKind(err) != nil
	if hasFailed || !t.readsAllKeys() {
		if causes := s.findDelayCauses(took, []string{coord.ScanWaitKey}, err); causes != nil {
			t.total.Causes = causes
		}
	}
	causes := t.total.Causes
	switch {
	case hasFailed:
	case t.readsAllKeys():
		causes = []string{activity.AllKeys.String()}
	case causes == nil:
		causes = []string{activity.WholeGroup.String()}
	}
	entry := s.describeCall(t.total.Took, report.SlowCall{Name: t.name}, causes, err)
	t.total.Logged = t.db.slowLog.Replace(t.total.Logged, entry)
	if hasFailed {
		t.total = activity.ScanTotal{} // A later page must not overwrite the failure.
	}
}

// countFailedCall counts a call towards the problem "calls are failing" if the store is to blame for one of its
// results. It ignores a node that is starting or stopping, which turns calls away in every deploy.
func (db *DB) countFailedCall(ctx context.Context, took time.Duration, results ...error) {
	failed := 0
	for _, err := range results {
		if failureKind(err) != nil {
			failed++
		}
	}
	if failed == 0 || !db.cluster.Ready() || db.isStopping() {
		return
	}
	deadline, hasDeadline := ctx.Deadline()
	expiredBeforeCall := hasDeadline && run.Since(deadline) >= took && took < activity.MinWait
	willBeRetried := room.Of(ctx).Short() // A server repeats a read that exceeded its memory budget.
	if !expiredBeforeCall && !willBeRetried {
		db.failures.Add(failed)
	}
}

// logForwardedCallIfSlow adds a call that another member forwarded here to this node's slow-call log, if it was
// slow. Only this node knows what delayed the call. The forwarding member updates the metrics.
func (db *DB) logForwardedCallIfSlow(w *coord.Write, began time.Time, err error) {
	took := run.Since(began)
	if took <= activity.SlowAfter {
		return
	}
	s := stopwatch{db: db, began: began, call: callPut}
	switch {
	case w.Mutation != nil:
		s.call = callMutate
	case w.Op == coord.OpGet:
		s.call = callGet
	case w.Op == coord.OpDelete:
		s.call = callDelete
	}
	s.logSlowOrFailedCall(took, report.SlowCall{Name: activity.DisplayNameOfKey(w.Key)}, []string{w.Key}, db.toPublicError(err))
}

func isSlowOrFailed(took time.Duration, err error) bool {
	return took > activity.SlowAfter || (err != nil && failureKind(err) != nil)
}

// failureKinds lists the errors that count as failures of the store. It omits normal results, such as ErrNotFound,
// and errors that the caller caused, such as ErrInvalid.
var failureKinds = []error{errs.Timeout, errs.Unavailable, errs.Partial, errs.Overloaded, errs.NotReady, errs.ClockSkew,
	errs.NoSpace, errs.ReadOnly, errs.DataLoss, errs.Corrupt, errs.TooManySiblings, errs.Conflict}

// failureKind returns the sentinel error in failureKinds that err matches, or nil if err is not a failure of the
// store. Unlike err, the sentinel never has a key in its message.
func failureKind(err error) error {
	switch e := err.(type) {
	case nil, coord.UpdateFuncError:
		return nil
	case *ConflictError:
		if e.Refused {
			return nil
		}
	}
	for _, kind := range failureKinds {
		if errors.Is(err, kind) {
			return kind
		}
	}
	return nil
}

// logSlowOrFailedCall completes the entry for a slow or failed call, and adds it to the slow-call log. To find out why the call
// was slow, it looks up the delays recorded for waitKeys.
func (s *stopwatch) logSlowOrFailedCall(took time.Duration, entry report.SlowCall, waitKeys []string, err error) {
	s.db.slowLog.Add(s.describeCall(took, entry, s.findDelayCauses(took, waitKeys, err), err))
}

// describeCall fills in the fields of entry other than its keys.
func (s *stopwatch) describeCall(took time.Duration, entry report.SlowCall, causes []string, err error) report.SlowCall {
	const maxCauses = 4
	entry.Time = run.Now()
	entry.Node = s.db.store.Self.ID
	entry.Call = callLabels[s.call]
	entry.Seconds = took.Seconds()
	if kind := failureKind(err); kind != nil {
		entry.Error = strings.TrimPrefix(kind.Error(), "kvstore: ")
	} else if errors.Is(err, context.Canceled) {
		entry.Error = "cancelled by the caller"
	}
	entry.WaitedFor = strings.Join(causes[:min(len(causes), maxCauses)], "; ")
	if len(causes) == 0 {
		entry.WaitedFor = "this node"
	}
	return entry
}

func (s *stopwatch) findDelayCauses(took time.Duration, waitKeys []string, err error) []string {
	var causes []string
	for i := 0; i < len(waitKeys) && causes == nil && took >= activity.MinWait; i++ {
		delays := []activity.Delay{{Cause: activity.Function, Took: s.inFunction}, {Cause: activity.OtherCalls, Took: s.queued}}
		delays = append(delays, s.db.coord.Owner().Waits.DelaysSince(waitKeys[i], s.began)...)
		if s.call.isWrite() {
			delays = append(delays, activity.Delay{Cause: activity.LocalDisk, Took: s.db.store.Clock.DiskWaitSince(s.began)})
		}
		causes = activity.MainDelayCauses(took, delays)
	}
	return s.appendFailedOwners(causes, err)
}

// appendFailedOwners extends the list of a failed call's causes with the replica failures in err. It adds no
// duplicates.
func (s *stopwatch) appendFailedOwners(causes []string, err error) []string {
	e, ok := errors.AsType[*QuorumError](err)
	if !ok {
		return causes
	}
	hasWaits := len(causes) > 0
	for _, r := range e.Replicas {
		cause := activity.WaitingForMember(r.Node)
		switch {
		case r.Err == nil, hasWaits && errs.IsAny(r.Err, errs.NoAnswer, errs.Timeout):
			// Do not blame a replica that succeeded. Do not blame one that timed out either, if something else is
			// known to have delayed the call. That delay may have left the replica no time to answer.
			continue
		case r.Err == errs.Superseded:
			cause = activity.OtherCalls
		case r.Node == s.db.store.Self.ID:
			cause = activity.LocalDisk
		}
		if !slices.ContainsFunc(causes, func(known string) bool { return strings.HasSuffix(known, cause.String()) }) {
			causes = append(causes, cause.String())
		}
	}
	return causes
}
