package coord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/keylock"
)

var errQueueFull = fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, keylock.MaxWaiters)

var errNoSharedBallotChosen = errors.New("no ballot that it has shared with other calls of the key was chosen")

// keyQueues are the calls of this node that need a ballot, by key.
type keyQueues struct {
	sync.Mutex
	byKey map[string]*keyQueue
}

// A keyQueue is the calls that need a ballot for one key, usually in the order of their arrival. One of them has
// the turn: it begins a batch, or makes the next decision in it, or has the result sent. A caller's function
// runs on that caller's goroutine, so its call is handed the turn. Any call may leave at any time.
type keyQueue struct {
	key string

	// These are guarded by the lock of the queues.
	calls  []*strongCall
	active *strongCall        // has the turn; nil while a phase that is shared has it
	cancel context.CancelFunc // ends that phase
	batch  *batch             // nil unless a ballot is promised; only the active call changes it
	// hasRejoined says that a call has come back from a slow function since the queue was last reordered.
	hasRejoined bool

	runTime runTimeEstimate // needs no lock

	// The rest belongs to the active call.
	lastPrepare time.Duration // how long it took, with its wait for the ballots of other nodes
	retryState
	// hasPrepared says that the key has had a ballot since the queue began.
	hasPrepared bool

	oneCall [1]*strongCall // memory for calls
}

// joinQueueLocked puts the call at the end of its key's queue.
func (c *strongCall) joinQueueLocked() error {
	q := c.coord.queues.byKey[c.failure.Key]
	switch {
	case q == nil:
		q = &keyQueue{key: c.failure.Key, active: c}
		q.calls = q.oneCall[:0]
		c.coord.queues.byKey[c.failure.Key] = q
	case len(q.calls) > keylock.MaxWaiters && c.overran == 0:
		return errQueueFull
	}
	if c.overran > 0 {
		q.runTime.observe(c.overran)
		q.hasRejoined = true
	}
	q.calls = append(q.calls, c)
	c.queue = q
	return nil
}

// awaitTurn waits, in the queue, until the call has the turn or a batch has ended it.
func (c *strongCall) awaitTurn() (ended bool, err error) {
	for err == nil {
		c.coord.queues.Lock()
		if c.queue == nil && !c.ended {
			err = c.joinQueueLocked()
		}
		ended = c.ended
		hasTurn := c.queue != nil && c.queue.active == c
		if !ended && !hasTurn && c.turn == nil {
			c.turn = run.NewSignal()
		}
		c.coord.queues.Unlock()
		if ended || hasTurn {
			return ended, nil
		}
		if err == nil {
			_, err = run.Wait(c.ctx, c.deadline, c.turn)
		}
	}
	c.leaveQueue()
	if c.ended { // A batch has ended the call just before it left.
		return true, nil
	}
	c.failure.Cause = errQueuedTooLong
	if c.batched {
		c.failure.Cause = errNoSharedBallotChosen
	}
	return false, c.failure.Because(err)
}

// nextActiveLocked gives the call that is to have the turn between two steps: the oldest, unless calls that have ended
// are yet to wake up and leave. The queue must not be empty.
//
// So no batch begins beside such calls. Their callers often come back at once, and can then share the next ballot.
// Otherwise they would just miss its prepare, and two halves of the callers would take turns
// (TestNextBatchAwaitsEndedCalls).
func (q *keyQueue) nextActiveLocked() *strongCall {
	ended := slices.IndexFunc(q.calls, func(c *strongCall) bool { return c.ended })
	return q.calls[max(ended, 0)]
}

// giveTurnLocked gives the turn to another call of the queue.
func (q *keyQueue) giveTurnLocked(to *strongCall) {
	q.active = to
	to.turn.Set()
}

// leaveQueue takes the call out of its queue, if it is in it.
func (c *strongCall) leaveQueue() {
	c.leaveMu.Lock()
	c.coord.queues.Lock()
	abandoned := c.leaveQueueLocked()
	c.coord.queues.Unlock()
	c.leaveMu.Unlock()
	if abandoned != nil && c.coord.life.Calls.Enter() {
		c.coord.releaseBallot(&abandoned.ballot)
		c.coord.life.Calls.Leave()
	}
}

// leaveQueueLocked takes the call out of its queue, and gives the open batch if nobody is left to end it.
//
// A call may leave between its decision and the accept (rule: known-outcome). TestSimDeclineRestsOnWhatIsChosen stages this:
//
//  1. Call X writes, and call Y decides on X's value. So X's write cannot be taken out of the batch any more.
//  2. X's caller gives up, and is told that nothing was applied.
//  3. The batch must not be sent. It is void, and Y decides again under the next ballot.
//
// In a long queue some call runs out of time in every batch, so none would ever be sent. The batch after a void one
// therefore insists: it is sent all the same, and X is told that its outcome is unknown (TestSimBusyKeyRecoversFromAPause).
func (c *strongCall) leaveQueueLocked() (abandoned *batch) {
	q := c.queue
	if q == nil {
		return nil
	}
	b := q.batch
	writeIsInBatch := b != nil && c.decidedIn == b && c.out.wrote != nil
	if writeIsInBatch && !c.ended {
		if b.sent || b.uncancellable {
			c.failure.Unknown = true
		} else {
			b.cancelled = true
		}
	}
	i := slices.Index(q.calls, c)
	q.calls = slices.Delete(q.calls, i, i+1)
	c.queue = nil
	c.proposal.Interrupt()
	if len(q.calls) > 0 {
		if q.active == c {
			q.giveTurnLocked(q.nextActiveLocked())
		}
		return nil
	}
	delete(c.coord.queues.byKey, q.key)
	if q.active == nil { // A shared phase has the turn, and releases its batch itself.
		q.cancel()
		return nil
	}
	return b
}

// runUserFunction runs a caller's function while the call has the turn. The function may be slow, hang, call
// the node for the same key, or close it. So it runs outside run.Lifecycle.Calls, and when the call's lease is
// over the call leaves the queue, to join it again afterwards. No lease outlasts the call's deadline.
func (c *strongCall) runUserFunction(function func()) {
	began := run.Now()
	left := make(chan struct{})
	q := c.queue
	lease := c.leaseIn(q)
	remaining := c.deadline.Sub(began)
	if remaining < q.runTime.load() { // The function is unlikely to finish in time, so it must not hold up the others.
		lease = initialLease
	}
	timer := time.AfterFunc(min(lease, remaining), func() {
		c.leaveQueue()
		close(left)
	})
	c.coord.life.Calls.Leave()
	defer func() { // also if the function panics
		c.closed = !c.coord.life.Calls.Enter()
		took := run.Since(began)
		stopped := timer.Stop()
		if stopped {
			q.runTime.observe(took)
		} else {
			<-left
			c.overran = took
		}
		c.lease = max(c.lease, 2*took) // it has not hung, so a second run is worth waiting for
	}()
	function()
}
