package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// keyQueues lets the commands that read and change a key do so one after the other. All that wait
// with the same command share one write, so a hot key takes a sync for each round of its clients,
// not for each command. No connection has two turns at one key, so any order will do.
type keyQueues struct {
	mu struct {
		sync.Mutex
		waiting map[string][]*keyWaiter // has a key while somebody changes it
	}
}

// A keyWaiter is a connection's next requests for one key, all with the same command.
type keyWaiter struct {
	requests []*request
	ctx      context.Context // that the requests came with
	// lead has capacity 1. It gets the turns to carry out, or is closed by whoever has done that.
	lead chan []*keyWaiter
}

// runInTurn returns when the requests have their replies, and not after their deadline.
func (q *keyQueues) runInTurn(rs []*request) {
	key := rs[0].key
	waiter := &keyWaiter{rs, rs[0].ctx, make(chan []*keyWaiter, 1)}
	group := []*keyWaiter{waiter}
	busy := q.enqueueIfBusy(key, waiter)
	if busy {
		group = q.waitForTurn(key, waiter)
	}
	if group == nil {
		return
	}
	// The write has the time of the turn that has least, so none takes effect after its client may have repeated it.
	var all []*request
	for _, g := range group {
		all = append(all, g.requests...)
	}
	for _, r := range all {
		r.ctx = waiter.ctx
	}
	began := time.Now()
	runCombined(all)
	for _, g := range group {
		close(g.lead)
	}
	if next := q.nextGroup(key, time.Since(began)); next != nil {
		next[0].lead <- next
	}
}

// waitForTurn gives the turns that mine is to carry out, or nil once its requests have their replies.
func (q *keyQueues) waitForTurn(key string, waiter *keyWaiter) []*keyWaiter {
	select {
	case group := <-waiter.lead:
		return group
	case <-waiter.ctx.Done():
	}
	withdrawn := q.removeWaiter(key, waiter)
	if !withdrawn {
		return <-waiter.lead
	}
	runCombined(waiter.requests) // The node refuses them at once, since their time is over.
	return nil
}

// removeWaiter takes a turn out of the queue, and reports whether it was still there.
func (q *keyQueues) removeWaiter(key string, waiter *keyWaiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.mu.waiting[key], waiter)
	if i >= 0 {
		q.mu.waiting[key] = slices.Delete(q.mu.waiting[key], i, i+1)
	}
	return i >= 0
}

func (w *keyWaiter) deadline() time.Time {
	deadline, _ := w.ctx.Deadline()
	return deadline
}

// enqueueIfBusy reports whether the key is busy, so that mine has to wait.
func (q *keyQueues) enqueueIfBusy(key string, waiter *keyWaiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting, busy := q.mu.waiting[key]
	if busy {
		waiting = append(waiting, waiter)
	}
	q.mu.waiting[key] = waiting
	return busy
}

// nextGroup takes the turn that has least time left, and those with its command and up to twice that time. The last write
// took so long. Turns with hardly more time than that are passed over while others have far more. Otherwise, after a
// stall, each write would fail for lack of time, and hold up the next until that had too little as well.
func (q *keyQueues) nextGroup(key string, lastWriteTime time.Duration) (group []*keyWaiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting := q.mu.waiting[key]
	if len(waiting) == 0 {
		delete(q.mu.waiting, key)
		return nil
	}
	slices.SortStableFunc(waiting, func(a, b *keyWaiter) int { return a.deadline().Compare(b.deadline()) })
	now := time.Now()
	left := func(w *keyWaiter) time.Duration { return max(w.deadline().Sub(now), 0) }
	minTimeLeft := min(2*lastWriteTime, left(waiting[len(waiting)-1])/2)
	first := waiting[slices.IndexFunc(waiting, func(w *keyWaiter) bool { return left(w) >= minTimeLeft })]
	suits := func(w *keyWaiter) bool {
		return w.requests[0].cmd == first.requests[0].cmd && left(first) <= left(w) && left(w)/2 <= left(first)
	}
	var rest []*keyWaiter
	for _, w := range waiting {
		if suits(w) {
			group = append(group, w)
		} else {
			rest = append(rest, w)
		}
	}
	q.mu.waiting[key] = rest
	return group
}

// runCombined carries out requests in one write. If that is refused for what may be the fault of only
// some, it tries each half.
func runCombined(rs []*request) {
	err := rs[0].cmd.runCombined(rs)
	rs[0].releaseValueMemory()
	if err == nil {
		return
	}
	_, malformed := errors.AsType[replyError](err)
	refused := kvstore.OutcomeOf(err) == kvstore.NotApplied &&
		slices.ContainsFunc([]error{kvstore.ErrOverflow, kvstore.ErrValueTooLarge, kvstore.ErrInvalid}, func(e error) bool { return errors.Is(err, e) })
	if half := len(rs) / 2; half > 0 && (malformed || refused) {
		runCombined(rs[:half])
		runCombined(rs[half:])
		return
	}
	for _, r := range rs {
		r.err = err
	}
}
