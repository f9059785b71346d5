package throttle

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

// A ReadQueue keeps callers' reads from a disk at which they would only queue: see pace.Depth. Of those that wait
// the newest goes first, since the callers of the oldest are about to give up. The zero ReadQueue is ready.
type ReadQueue struct {
	atDisk atomic.Int32
	// limited says that there may be a limit. Until then a read takes no lock.
	limited atomic.Bool

	mu struct {
		sync.Mutex
		depth   pace.Depth
		waiting []waiter // the oldest first
	}
}

// A Turn is the stay of one read at the disk.
type Turn struct {
	began  time.Time // zero if the read is not timed
	beside int       // reads that were there when it began
}

// A waiter has no timer, so it learns of its deadline only when another read begins or ends.
type waiter struct {
	deadline time.Time
	turn     chan Turn // of capacity 1; the queue closes it if the deadline has passed
}

// Enter waits for a turn, and reports false if the deadline has passed before that. Otherwise Leave must follow.
func (q *ReadQueue) Enter(deadline time.Time) (Turn, bool) {
	if !q.limited.Load() {
		t := Turn{beside: int(q.atDisk.Add(1)) - 1}
		if t.beside >= pace.LeastDepth { // Fewer reads make no queue, and are spared the clock.
			t.began = run.Now()
		}
		return t, true
	}
	w := waiter{deadline, make(chan Turn, 1)}
	q.mu.Lock()
	q.mu.waiting = append(q.mu.waiting, w)
	q.admitLocked(run.Now())
	q.mu.Unlock()
	t, ok := <-w.turn
	return t, ok
}

// Leave ends a turn.
func (q *ReadQueue) Leave(t Turn) {
	q.atDisk.Add(-1)
	var took time.Duration
	if !t.began.IsZero() {
		took = run.Since(t.began)
	}
	if !q.limited.Load() && !pace.IsSlow(took) {
		return
	}
	now := run.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if !t.began.IsZero() {
		q.mu.depth.Read(now, took, t.beside, len(q.mu.waiting) > 0)
	}
	q.admitLocked(now)
}

// admitLocked gives as many turns as the limit allows, and sends away the oldest reads if they are too late.
func (q *ReadQueue) admitLocked(now time.Time) {
	limit, waiting := q.mu.depth.Limit(now), q.mu.waiting
	// The flag is set before atDisk is read, so a read that leaves meanwhile is either counted out or comes here.
	q.limited.Store(limit > 0)
	for len(waiting) > 0 && now.After(waiting[0].deadline) {
		close(waiting[0].turn)
		waiting = waiting[1:]
	}
	for len(waiting) > 0 && (limit == 0 || int(q.atDisk.Load()) < limit) {
		newest := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		if now.After(newest.deadline) {
			close(newest.turn)
		} else {
			newest.turn <- Turn{began: now, beside: int(q.atDisk.Add(1)) - 1}
		}
	}
	q.mu.waiting = waiting
}
