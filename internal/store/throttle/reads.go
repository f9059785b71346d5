package throttle

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

// rapidGrowth is the factor by which the reads at the disk must grow during one slow read for a ReadQueue to set a ceiling.
const rapidGrowth = 3

// A ReadQueue keeps callers' reads from a disk at which they would only queue: see pace.ReadLimiter. Of those that wait
// the newest goes first, since the callers of the oldest are about to give up. The zero ReadQueue is ready.
type ReadQueue struct {
	inFlight atomic.Int32
	// limited says that there may be a limit. Until then a read takes no lock.
	limited atomic.Bool
	// checking mirrors Depth.IsChecking. While it is set, every read reports its duration.
	checking atomic.Bool
	// lastProgressAt is when a read last ended, or began at an idle disk, in Unix nanoseconds. slow says that the last one took long.
	lastProgressAt atomic.Int64
	lastWasSlow    atomic.Bool

	mu struct {
		sync.Mutex
		limiter pace.ReadLimiter
		waiting []waitingRead // the oldest first
		// ceiling, if not 0, keeps a rapidly growing backlog at its size while depth is still checking it.
		// The next quick read lifts it.
		interimLimit int
	}
}

// A ReadPermit is the stay of one read at the disk.
type ReadPermit struct {
	began      time.Time
	concurrent int // reads that were there when it began
}

// A waitingRead has no timer, so it learns of its deadline only when another read begins or ends.
type waitingRead struct {
	deadline time.Time
	permit   chan ReadPermit // of capacity 1; the queue closes it if the deadline has passed
}

// Enter waits for a turn, and reports false if the deadline has passed before that. Otherwise Leave must follow.
func (q *ReadQueue) Enter(now, deadline time.Time) (ReadPermit, bool) {
	if !q.limited.Load() {
		return q.startRead(now), true
	}
	w := waitingRead{deadline, make(chan ReadPermit, 1)}
	q.mu.Lock()
	q.mu.waiting = append(q.mu.waiting, w)
	q.admitLocked(run.Now())
	q.mu.Unlock()
	t, ok := <-w.permit
	return t, ok
}

func (q *ReadQueue) startRead(now time.Time) ReadPermit {
	t := ReadPermit{began: now, concurrent: int(q.inFlight.Add(1)) - 1}
	if t.concurrent == 0 {
		q.lastProgressAt.Store(now.UnixNano())
	}
	return t
}

// Leave ends a turn.
func (q *ReadQueue) Leave(t ReadPermit) {
	others := int(q.inFlight.Add(-1))
	took := run.Since(t.began)
	now := t.began.Add(took)
	slow := pace.IsSlow(took)
	q.lastProgressAt.Store(now.UnixNano())
	q.lastWasSlow.Store(slow)
	hasQueued := slow && t.concurrent >= pace.MinReadLimit
	if !q.limited.Load() && !q.checking.Load() && !hasQueued {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.limiter.NoteRead(now, took, t.concurrent, len(q.mu.waiting) > 0)
	q.checking.Store(q.mu.limiter.IsChecking())
	q.mu.interimLimit = 0
	if hasQueued && q.mu.limiter.IsChecking() && others > rapidGrowth*t.concurrent {
		q.mu.interimLimit = others + 1
	}
	q.admitLocked(now)
}

// IsQuick reports whether a read that begins now can be expected to end soon.
func (q *ReadQueue) IsQuick(now time.Time) bool {
	isStalled := q.inFlight.Load() > 0 && pace.IsSlow(now.Sub(time.Unix(0, q.lastProgressAt.Load())))
	return !q.limited.Load() && !q.lastWasSlow.Load() && !isStalled
}

// admitLocked gives as many turns as the limit allows, and sends away the oldest reads if they are too late.
func (q *ReadQueue) admitLocked(now time.Time) {
	limit := cmp.Or(q.mu.limiter.Limit(now), q.mu.interimLimit)
	waiting := q.mu.waiting
	// The flag is set before inFlight is read, so a read that leaves meanwhile is either counted out or comes here.
	q.limited.Store(limit > 0)
	for len(waiting) > 0 && now.After(waiting[0].deadline) {
		close(waiting[0].permit)
		waiting = waiting[1:]
	}
	for len(waiting) > 0 && (limit == 0 || int(q.inFlight.Load()) < limit) {
		newest := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		if now.After(newest.deadline) {
			close(newest.permit)
		} else {
			newest.permit <- q.startRead(now)
		}
	}
	q.mu.waiting = waiting
}
