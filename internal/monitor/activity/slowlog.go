package activity

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/report"
)

const (
	// SlowAfter is the duration above which a call is slow.
	SlowAfter = 100 * time.Millisecond
	// maxLoggedCalls is the capacity of each of a SlowLog's two ring buffers.
	maxLoggedCalls = 128
	// maxCallAge is how long a slow or failed call stays in the reports.
	maxCallAge = time.Hour
	// floodPeriod is the time within which a flood of calls fills a ring buffer.
	floodPeriod = time.Second
)

// A SlowLog holds the latest slow and failed calls. It takes no lock, because in an outage every call adds to it.
// The zero value is ready to use.
type SlowLog struct {
	// Fast failures have their own ring buffer, because a burst of them would otherwise evict all the slow calls.
	slow, failed callRingBuffer
}

type callRingBuffer struct {
	added atomic.Uint64
	calls [maxLoggedCalls]atomic.Pointer[report.SlowCall]
}

// A LoggedCall refers to an entry of a SlowLog. The zero value refers to none.
type LoggedCall struct {
	slot *atomic.Pointer[report.SlowCall]
	call *report.SlowCall
}

// Add records a slow or failed call. It stores a copy of the call's key.
func (l *SlowLog) Add(call report.SlowCall) { l.Replace(LoggedCall{}, call) }

// Replace is like Add, but overwrites the earlier entry of a call that has continued, if the log still has that entry.
func (l *SlowLog) Replace(earlier LoggedCall, call report.SlowCall) LoggedCall {
	call.Name = TruncatedCopy(call.Name)
	if earlier.slot != nil && earlier.slot.CompareAndSwap(earlier.call, &call) {
		return LoggedCall{earlier.slot, &call}
	}
	r := l.bufferFor(call.Seconds)
	slot := &r.calls[r.added.Add(1)%maxLoggedCalls]
	slot.Store(&call)
	return LoggedCall{slot, &call}
}

func (l *SlowLog) bufferFor(seconds float64) *callRingBuffer {
	if seconds > SlowAfter.Seconds() {
		return &l.slow
	}
	return &l.failed
}

// IsFloodedWith reports whether a failure is not worth an entry, because the log has filled up within the last second and
// already shows that failure of that call. A flood therefore hides no other kind of failure. call and failure are the
// fields Call and Error of the entry.
func (l *SlowLog) IsFloodedWith(call, failure string, took time.Duration, now time.Time) bool {
	isFresh := func(c *report.SlowCall) bool { return c != nil && now.Sub(c.Time) < floodPeriod }
	r := l.bufferFor(took.Seconds())
	if oldest := r.calls[(r.added.Load()+1)%maxLoggedCalls].Load(); !isFresh(oldest) {
		return false
	}
	for i := range r.calls {
		if c := r.calls[i].Load(); isFresh(c) && c.Call == call && c.Error == failure {
			return true
		}
	}
	return false
}

// Recent returns the recent slow and failed calls. It redacts the keys that do not match readablePrefixes.
func (l *SlowLog) Recent(now time.Time, readablePrefixes AllowedKeyPrefixes) (calls []report.SlowCall) {
	for _, r := range []*callRingBuffer{&l.slow, &l.failed} {
		for i := range r.calls {
			stored := r.calls[i].Load()
			if stored == nil || now.Sub(stored.Time) > maxCallAge {
				continue
			}
			call := *stored
			if call.Kind != "" && !readablePrefixes.Allows(call.Name) {
				call.Name = report.Name{Kind: report.Hidden}
			}
			calls = append(calls, call)
		}
	}
	return calls
}

// LatestCalls selects the most recent calls, up to limit, and sorts them slowest first. It selects at most limit/2
// calls that failed quickly, unless there are too few slow calls to reach the limit. It reorders its argument.
func LatestCalls(calls []report.SlowCall, limit int) []report.SlowCall {
	slices.SortStableFunc(calls, func(a, b report.SlowCall) int { return b.Time.Compare(a.Time) })
	var latest, surplus []report.SlowCall
	quick := 0
	for _, call := range calls {
		switch {
		case call.Seconds > SlowAfter.Seconds():
			latest = append(latest, call)
		case quick < limit/2:
			quick++
			latest = append(latest, call)
		default:
			surplus = append(surplus, call)
		}
	}
	latest = append(latest, surplus...)[:min(len(calls), limit)]
	slices.SortStableFunc(latest, func(a, b report.SlowCall) int { return cmp.Compare(b.Seconds, a.Seconds) })
	return latest
}
