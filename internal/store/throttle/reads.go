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

// A ReadQueue keeps callers' reads from a disk at which they would only queue: see pace.Depth. Of those that wait
// the newest goes first, since the callers of the oldest are about to give up. The zero ReadQueue is ready.
type ReadQueue struct {
	atDisk atomic.Int32
	// limited says that there may be a limit. Until then a read takes no lock.
	limited atomic.Bool
	// checking mirrors Depth.IsChecking. While it is set, every read reports its duration.
	checking atomic.Bool
	// moved is when a read last ended, or began at an idle disk, in Unix nanoseconds. slow says that the last one took long.
	moved atomic.Int64
	slow  atomic.Bool

	mu struct {
		sync.Mutex
		depth   pace.Depth
		waiting []waiter // the oldest first
		// ceiling, if not 0, keeps a rapidly growing backlog at its size while depth is still checking it.
		// The next quick read lifts it.
		ceiling int
	}
}

// A Turn is the stay of one read at the disk.
type Turn struct {
	began  time.Time
	beside int // reads that were there when it began
}

// A waiter has no timer, so it learns of its deadline only when another read begins or ends.
type waiter struct {
	deadline time.Time
	turn     chan Turn // of capacity 1; the queue closes it if the deadline has passed
}

// Enter waits for a turn, and reports false if the deadline has passed before that. Otherwise Leave must follow.
func (q *ReadQueue) Enter(now, deadline time.Time) (Turn, bool) {
	if !q.limited.Load() {
		return q.begin(now), true
	}
	w := waiter{deadline, make(chan Turn, 1)}
	q.mu.Lock()
	q.mu.waiting = append(q.mu.waiting, w)
	q.admitLocked(run.Now())
	q.mu.Unlock()
	t, ok := <-w.turn
	return t, ok
}

func (q *ReadQueue) begin(now time.Time) Turn {
	t := Turn{began: now, beside: int(q.atDisk.Add(1)) - 1}
	if t.beside == 0 {
		q.moved.Store(now.UnixNano())
	}
	return t
}

// Leave ends a turn.
func (q *ReadQueue) Leave(t Turn) {
	others := int(q.atDisk.Add(-1))
	took := run.Since(t.began)
	now := t.began.Add(took)
	slow := pace.IsSlow(took)
	q.moved.Store(now.UnixNano())
	q.slow.Store(slow)
	hasQueued := slow && t.beside >= pace.LeastDepth
	if !q.limited.Load() && !q.checking.Load() && !hasQueued {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.depth.Read(now, took, t.beside, len(q.mu.waiting) > 0)
	q.checking.Store(q.mu.depth.IsChecking())
	q.mu.ceiling = 0
	if hasQueued && q.mu.depth.IsChecking() && others > rapidGrowth*t.beside {
		q.mu.ceiling = others + 1
	}
	q.admitLocked(now)
}

// IsQuick reports whether a read that begins now can be expected to end soon.
func (q *ReadQueue) IsQuick(now time.Time) bool {
	standsStill := q.atDisk.Load() > 0 && pace.IsSlow(now.Sub(time.Unix(0, q.moved.Load())))
	return !q.limited.Load() && !q.slow.Load() && !standsStill
}

// admitLocked gives as many turns as the limit allows, and sends away the oldest reads if they are too late.
func (q *ReadQueue) admitLocked(now time.Time) {
	limit := cmp.Or(q.mu.depth.Limit(now), q.mu.ceiling)
	waiting := q.mu.waiting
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
			newest.turn <- q.begin(now)
		}
	}
	q.mu.waiting = waiting
}
