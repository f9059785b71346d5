// Package pause tells which requests lay in a socket while the process stood still: stopped by
// a signal or a debugger, swapped out, or on a machine that was suspended.
//
// Callers by HTTP and the Redis protocol tell no deadline. One that has given up may have written
// a newer value through another node, which its old request would overwrite. So servers refuse
// such writes (rule: not-late).
//
// A Watch notices that the process stood still. Its Listener gives connections that know whether
// their input may be from that time.
package pause

import (
	"fmt"
	"sync/atomic"
	"time"
	"weak"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

const (
	// Longest is the longest time for which a process can stand still unnoticed.
	Longest = time.Second
	// heartbeatInterval is how often a Watch shows that the process runs.
	heartbeatInterval = Longest / 4
	// quietPeriod is how long a socket must be empty after a pause to have held nothing during it. It
	// is also the time that the process gets to wake the readers of those that did, and to accept
	// the connections that were queued.
	quietPeriod = 500 * time.Millisecond
)

// ErrLate is the answer to a write that may have waited through a pause. It is an ErrNotReady.
var ErrLate = fmt.Errorf("%w: the server stood still, and this write may have waited for it longer than its caller did; it was not applied, send it again", errs.NotReady)

// A Watch notices pauses by a timer that comes late. It has no goroutine, and ends by itself when
// nothing refers to it.
type Watch struct {
	now     func() time.Time
	last    atomic.Pointer[heartbeat]
	stopped atomic.Bool
}

// A heartbeat is what was known when the process was last seen running.
type heartbeat struct {
	at      time.Time
	pauses  uint64    // so far
	resumed time.Time // when the last of them was noticed
}

func (b *heartbeat) justResumed(now time.Time) bool {
	return b.pauses > 0 && now.Sub(b.resumed) < quietPeriod
}

// NewWatch begins to watch.
func NewWatch() *Watch { return newWatch(run.Now) }

func newWatch(now func() time.Time) *Watch {
	w := &Watch{now: now}
	w.last.Store(&heartbeat{at: now()})
	scheduleHeartbeat(weak.Make(w))
	return w
}

// scheduleHeartbeat sets the timer to the next multiple of heartbeatInterval, so that all watches of a process
// wake it together.
func scheduleHeartbeat(ref weak.Pointer[Watch]) {
	now := run.Now()
	time.AfterFunc(now.Truncate(heartbeatInterval).Add(heartbeatInterval).Sub(now), func() {
		if w := ref.Value(); w != nil && !w.stopped.Load() {
			w.checkHeartbeat(0)
			scheduleHeartbeat(ref)
		}
	})
}

// Stop ends the timer. No more pauses are noticed.
func (w *Watch) Stop() { w.stopped.Store(true) }

// checkHeartbeat gives the time and the last beat, which it renews if that is at least so old. After a pause
// a request may run before the timer does, so whoever looks first notes it.
func (w *Watch) checkHeartbeat(renewAfter time.Duration) (time.Time, *heartbeat) {
	for {
		last := w.last.Load()
		now := w.now()
		// While a machine is suspended its monotonic clock may stand still; its wall clock does not.
		gap := max(now.Sub(last.at), time.Duration(now.UnixNano()-last.at.UnixNano()))
		if gap < renewAfter || w.stopped.Load() {
			return now, last
		}
		next := &heartbeat{at: now, pauses: last.pauses, resumed: last.resumed}
		if gap >= Longest {
			next.pauses = last.pauses + 1
			next.resumed = now
		}
		if w.last.CompareAndSwap(last, next) {
			return now, next
		}
	}
}

// Lately reports whether a pause has ended so shortly ago that a request which begins now may have
// waited through it. It is for servers that cannot use a Listener.
func (w *Watch) Lately() bool {
	now, b := w.checkHeartbeat(Longest)
	return b.justResumed(now)
}
