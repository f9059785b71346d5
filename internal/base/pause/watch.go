// Package pause detects requests that waited in a socket while the process was paused: stopped by a signal or
// debugger, swapped out, or on a suspended machine.
//
// HTTP and Redis clients send no deadline. A client that has timed out may have written a newer value through
// another node, which its old request would overwrite. Servers therefore reject such writes (rule: not-late).
//
// A Watch detects the pauses. Connections from its Listener track whether their input may have waited through one.
package pause

import (
	"fmt"
	"sync/atomic"
	"time"
	"weak"

	"example.com/kvstore/internal/base/errs"
)

const (
	// Longest is the longest process pause that can go undetected.
	Longest = time.Second
	// heartbeatInterval is how often a Watch records that the process is running.
	heartbeatInterval = Longest / 4
	// quietPeriod separates new requests from those that may have waited through a process pause. Input counts as
	// new if its socket first stayed empty for this long after the pause. The period must be long enough for the
	// resumed process to read all waiting input and accept the queued connections.
	quietPeriod = 500 * time.Millisecond
)

// ErrLate rejects a write that may have been waiting while the server's process was paused, so that its client may
// have given up. It wraps kvstore.ErrNotReady.
var ErrLate = fmt.Errorf("%w: the server stood still, and the caller of this write may have given up; "+
	"it was not applied, so send it again", errs.NotReady)

// A Watch detects process pauses by noticing that a periodic timer fires late. It has no goroutine, and its timer
// stops once the Watch is garbage collected.
type Watch struct {
	now     func() time.Time
	last    atomic.Pointer[heartbeat]
	stopped atomic.Bool
}

// A heartbeat records when the process was last seen running.
type heartbeat struct {
	at time.Time
	// pauses is the number of process pauses detected so far.
	pauses uint64
	// resumed is when the most recent pause was detected.
	resumed time.Time
}

func (b *heartbeat) wasProcessRecentlyPaused(now time.Time) bool {
	return b.pauses > 0 && now.Sub(b.resumed) < quietPeriod
}

// NewWatch returns a Watch that detects process pauses from now on.
func NewWatch() *Watch { return newWatch(time.Now) }

func newWatch(now func() time.Time) *Watch {
	w := &Watch{now: now}
	w.last.Store(&heartbeat{at: now()})
	scheduleHeartbeat(weak.Make(w))
	return w
}

// scheduleHeartbeat sets a timer for the next multiple of heartbeatInterval, so that all Watches in a process share
// one wakeup.
func scheduleHeartbeat(ref weak.Pointer[Watch]) {
	now := time.Now()
	time.AfterFunc(now.Truncate(heartbeatInterval).Add(heartbeatInterval).Sub(now), func() {
		if w := ref.Value(); w != nil && !w.stopped.Load() {
			w.renewHeartbeatIfDue(0)
			scheduleHeartbeat(ref)
		}
	})
}

// Stop stops the timer and the detection of pauses.
func (w *Watch) Stop() { w.stopped.Store(true) }

// renewHeartbeatIfDue records a new heartbeat if the previous one is at least renewAfter old, and returns the
// current time and the latest heartbeat. A long gap between two heartbeats counts as a process pause. Both the
// timer and request handlers call this method, because after a pause a handler may run before the timer fires.
func (w *Watch) renewHeartbeatIfDue(renewAfter time.Duration) (time.Time, *heartbeat) {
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

// Lately reports whether the process has just resumed from a pause. If so, a request that starts now may have been
// waiting in its socket during the pause. Lately is for servers that cannot use Listener.
func (w *Watch) Lately() (recentlyPaused bool) {
	now, b := w.renewHeartbeatIfDue(Longest)
	return b.wasProcessRecentlyPaused(now)
}
