package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/inspect/timing"
)

// keyQueues serializes the read-modify-write commands on each key. Waiters with similar commands share one write,
// so a hot key costs one sync per group of clients instead of one per command. A connection has at most one waiter
// per key, so waiters may run in any order.
type keyQueues struct {
	// shareCall returns the context for a write that combines several commands. The context's RecordCommand method
	// adds each of those commands to the node's metrics and reports.
	shareCall func(context.Context) timing.SharedCall

	mu struct {
		sync.Mutex
		// waiting has an entry, possibly empty, for each key that is being modified.
		waiting map[string][]*keyWaiter
	}
}

// A keyWaiter holds a connection's next requests for one key, all with the same command.
type keyWaiter struct {
	requests []*request
	// ctx carries this waiter's own deadline. The requests' contexts are replaced when they join a combined write.
	ctx context.Context
	// lead ends the wait. Receiving a list of waiters tells this goroutine to execute all their requests. A closed
	// channel means that another goroutine has executed this waiter's requests. lead has capacity 1, and is nil if
	// the key was free.
	lead    chan []*keyWaiter
	arrived time.Time
}

// runInTurn executes the requests once their key is free. It returns when they have their replies, and no later
// than their deadline.
func (q *keyQueues) runInTurn(rs []*request) {
	key := rs[0].key
	waiter := &keyWaiter{requests: rs, ctx: rs[0].ctx, arrived: time.Now()}
	group := []*keyWaiter{waiter}
	busy := q.enqueueIfBusy(key, waiter)
	if busy {
		group = q.waitForTurn(key, waiter)
	}
	if group == nil {
		return
	}
	// Run the combined commands under this waiter's deadline, which is the earliest among them. With a later
	// deadline, a command could take effect after its client has timed out and resent it.
	began := time.Now()
	q.runGroup(waiter.ctx, group)
	for _, g := range group[1:] {
		close(g.lead)
	}
	if next := q.dequeueWaitersForNextWrite(key, time.Since(began)); next != nil {
		next[0].lead <- next
	}
}

// runGroup executes the waiters' requests as one write, and records each in the node's metrics and reports.
func (q *keyQueues) runGroup(ctx context.Context, group []*keyWaiter) {
	began := time.Now()
	shared := q.shareCall(ctx)
	var all []*request
	for _, g := range group {
		all = append(all, g.requests...)
	}
	for _, r := range all {
		r.ctx = shared
		// The first request calls the node for all, and must not be refused if another one has begun.
		all[0].hasCalledNode = all[0].hasCalledNode || r.hasCalledNode
	}
	runCombined(all)
	for _, g := range group {
		for _, r := range g.requests {
			r.ctx = ctx
			r.recordCommandMetrics(shared, began.Sub(g.arrived))
		}
	}
}

// recordCommandMetrics adds the request to the node's metrics and reports. For EXEC, it instead adds each command of the
// transaction that uses the key.
func (r *request) recordCommandMetrics(shared timing.SharedCall, queued time.Duration) {
	if r.cmd.name != "exec" {
		shared.RecordCommand(r.key, r.cmd.hasFlag(flagWrites), queued, r.err)
		return
	}
	for _, args := range r.tx.queued {
		if cmd := lookUpCommand(args[0]); cmd.takesKeys() {
			shared.RecordCommand(r.key, cmd.hasFlag(flagWrites), queued, r.err)
		}
	}
}

// waitForTurn blocks until it is the waiter's turn, and returns the group of waiters whose requests it must
// execute, starting with itself. It returns nil if its requests were executed by another waiter or have timed out.
func (q *keyQueues) waitForTurn(key string, waiter *keyWaiter) []*keyWaiter {
	select {
	case group := <-waiter.lead:
		return group
	case <-waiter.ctx.Done():
	}
	withdrawn := q.removeWaiter(key, waiter)
	if !withdrawn {
		// It is too late to leave the queue, because the requests have already been chosen for a write.
		return <-waiter.lead
	}
	// The deadline has passed, so the node rejects the requests immediately.
	q.runGroup(waiter.ctx, []*keyWaiter{waiter})
	return nil
}

// removeWaiter removes waiter from the key's queue and reports whether it was still queued.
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

// enqueueIfBusy queues waiter and returns true if the key is busy. Otherwise it marks the key as busy and returns
// false.
func (q *keyQueues) enqueueIfBusy(key string, waiter *keyWaiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting, busy := q.mu.waiting[key]
	if busy {
		waiter.lead = make(chan []*keyWaiter, 1)
		waiting = append(waiting, waiter)
	}
	q.mu.waiting[key] = waiting
	return busy
}

// dequeueWaitersForNextWrite dequeues the waiters that share the key's next write. The most urgent waiter sets the write's deadline.
// Compatible waiters join it, unless that would cost them more than half of their remaining time.
//
// Waiters that are about to time out stay in the queue. Otherwise, after a stall, each write would start too late
// to finish, and would use up the time of the waiters behind it.
func (q *keyQueues) dequeueWaitersForNextWrite(key string, lastWriteTime time.Duration) (group []*keyWaiter) {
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
	// Require enough time for two writes, but cap the requirement so that at least one waiter meets it.
	minTimeLeft := min(2*lastWriteTime, left(waiting[len(waiting)-1])/2)
	first := waiting[slices.IndexFunc(waiting, func(w *keyWaiter) bool { return left(w) >= minTimeLeft })]
	suits := func(w *keyWaiter) bool {
		return canShareWrite(w.requests[0], first.requests[0]) && left(first) <= left(w) && left(w)/2 <= left(first)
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

// canShareWrite reports whether two requests from different connections can be combined into one write.
func canShareWrite(a, b *request) bool {
	return a.cmd == b.cmd || (a.changesSet() && b.changesSet())
}

// runCombined executes the requests as one write. If the write is rejected for a reason that may apply to only some
// requests, it retries each half separately.
func runCombined(rs []*request) {
	err := rs[0].cmd.runCombined(rs)
	rs[0].releaseReadMemory()
	if err == nil {
		return
	}
	_, malformed := errors.AsType[replyError](err)
	refused := kvstore.OutcomeOf(err) == kvstore.NotApplied &&
		slices.ContainsFunc([]error{kvstore.ErrOverflow, kvstore.ErrValueTooLarge, kvstore.ErrInvalid},
			func(e error) bool { return errors.Is(err, e) })
	if half := len(rs) / 2; half > 0 && (malformed || refused) {
		runCombined(rs[:half])
		runCombined(rs[half:])
		return
	}
	for _, r := range rs {
		r.err = err
	}
}
