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
	// maxLoggedCalls is the number of slow calls that a node keeps, and also the number of calls that failed quickly.
	maxLoggedCalls = 128
	// maxCallAge is how long a call is reported.
	maxCallAge = time.Hour
)

// A SlowLog holds the latest slow and failed calls. It takes no lock, because in an outage every call adds to it.
// The zero value is ready to use.
type SlowLog struct {
	// Calls that fail at once have their own ring, because they would displace the slow calls within milliseconds.
	slow, failed callRingBuffer
}

type callRingBuffer struct {
	added atomic.Uint64
	calls [maxLoggedCalls]atomic.Pointer[report.SlowCall]
}

// Add records a call. It copies the call's name.
func (l *SlowLog) Add(call report.SlowCall) {
	call.Name = TruncatedCopy(call.Name)
	r := &l.failed
	if call.Seconds > SlowAfter.Seconds() {
		r = &l.slow
	}
	r.calls[r.added.Add(1)%maxLoggedCalls].Store(&call)
}

// Recent returns the recent calls, without the names that the reader may not see.
func (l *SlowLog) Recent(now time.Time, readablePrefixes Readable) (calls []report.SlowCall) {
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

// LatestCalls returns the latest n calls, slowest first. Calls that failed quickly displace at most half as many slow
// calls. It reorders its argument.
func LatestCalls(calls []report.SlowCall, n int) []report.SlowCall {
	slices.SortStableFunc(calls, func(a, b report.SlowCall) int { return b.Time.Compare(a.Time) })
	var latest, surplus []report.SlowCall
	quick := 0
	for _, call := range calls {
		switch {
		case call.Seconds > SlowAfter.Seconds():
			latest = append(latest, call)
		case quick < n/2:
			quick++
			latest = append(latest, call)
		default:
			surplus = append(surplus, call)
		}
	}
	latest = append(latest, surplus...)[:min(len(calls), n)]
	slices.SortStableFunc(latest, func(a, b report.SlowCall) int { return cmp.Compare(b.Seconds, a.Seconds) })
	return latest
}
