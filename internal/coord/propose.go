package coord

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

var errOutcomeUnknown = errors.New("another kind of write has replaced it on its way")

// A callDecision is what a call wants to do with the record that the Paxos prepare found. The zero value changes
// nothing, and only makes sure that Paxos has chosen that record.
type callDecision struct {
	// write replaces all values that were found.
	write *paxos.Value
	// renew rewrites the value to give an already applied CRDT mutation a new dot. See strongMutation.
	renew *paxos.Value
	// replace is re-proposed instead of the record that the prepare found. It creates no new version, so repeating
	// it is safe.
	replace *vclock.Set
	// expire deletes an expired value. This does not count as a write by the caller.
	expire bool
	// answer is the error that the call returns once its batch is chosen, such as a failed condition.
	answer error
	// postpone defers the decision to a later batch. Once this batch is chosen, the call's earlier writes can no
	// longer take effect.
	postpone bool
}

// A strongCall is one call that needs a Paxos ballot. It waits in its key's queue and makes a decision in each
// batch that it joins, until a batch is chosen.
type strongCall struct {
	coord    *Coordinator
	ctx      context.Context
	deadline time.Time

	// decide is called in each batch, unless an earlier write of the call took effect. It checks expiry against
	// now. An error ends the call at once, with an unknown outcome if a write was sent. The error must not be
	// errPossiblyPurged, which restarts the call.
	decide func(f *paxos.PrepareResult, now time.Time) (callDecision, error)
	// confirm, if not nil, is called instead of decide when an earlier write of the call took effect.
	onAlreadyApplied func(f *paxos.PrepareResult, now time.Time) (callDecision, error)
	// runsFunction means that decide runs user code. Otherwise decide and confirm must not block, and may run on
	// the goroutine of another call.
	runsFunction bool
	// blind means that the caller learns nothing about the old value. If a last-writer-wins write overwrites the
	// key while the call's outcome is unknown, the call can still succeed, as if applied just before that write.
	blind bool
	// readOnly means that decide never writes.
	readOnly bool
	// causalRecord, if not nil, is a causal write that decide may merge into the key's record. Such calls share
	// batches only with each other, because their batch must re-propose the merged record instead of writing a new
	// value.
	causalRecord *vclock.Set
	// absenceIsFinal means that if this call misses an earlier, partly stored write, that write must never become
	// visible. A Strong get guarantees this.
	absenceIsFinal bool
	// waitsForAll requires a promise from every live owner, because the call must find a record that only a
	// minority may hold.
	waitsForAll bool
	// above is a timestamp that the call's ballots must exceed.
	above uint64
	// lease is how long the call may block other calls on the key.
	lease time.Duration
	// overrunTime is the duration of the last run of the Update function that exceeded its lease, or 0.
	overrunTime time.Duration
	// closed means that the node was closed while the caller's function ran, outside run.Lifecycle.Calls.
	closed bool

	// turn is signalled when the call gets the queue's turn or ends. It is created on the first wait, under
	// Coordinator.queues.
	turn run.Signal
	// leaveMu keeps the call from returning while another goroutine decides for it and uses its caller's memory. It
	// is acquired before Coordinator.queues.
	leaveMu sync.Mutex

	// The call's goroutine owns the remaining fields while the call is the queue's active call or is not queued.
	// Otherwise the goroutine that drives the queue may change them under Coordinator.queues or leaveMu.

	failure   Failure
	queue     *keyQueue // nil while the call is not queued
	batched   bool      // the call joined a batch while others were queued
	phaseErr  error     // a shared prepare or accept failed
	decideErr error     // decideOnBehalfOfWaiter failed
	decidedIn *batch    // the last batch in which the call decided
	out       callOutcome
	// writeMayResurface means that the prepare did not find the call's earlier write, but a higher ballot may still
	// find that write and get it chosen.
	writeMayResurface bool
	ended             bool // out is final
	proposal          paxos.Proposal
	written           []sentWrite
	oneWrite          [1]sentWrite // inline storage for written
}

// A sentWrite is a call's write and the Paxos ballot under which it was sent.
type sentWrite struct {
	ballot uint64
	*vclock.Set
}

// A callOutcome is a call's provisional result. It becomes final when the call's batch is chosen.
type callOutcome struct {
	// held is the record that the call saw, and chosen is the key's record after the batch. The calls of a batch
	// share their memory. horizon is the tombstone GC horizon that the prepare found.
	held, chosen vclock.Set
	horizon      uint64
	// at is the time against which the call checked expiry.
	at time.Time
	// wrote is the record that the call itself wrote, or nil. Later calls may already have replaced it.
	wrote     *vclock.Set
	answer    error
	postponed bool
}

func (c *Coordinator) newStrongCall(ctx context.Context, op, key string, level Level, deadline time.Time) *strongCall {
	return &strongCall{coord: c, ctx: ctx, deadline: deadline, lease: initialLease,
		failure: Failure{Op: op, Key: key, Level: level}, proposal: paxos.Proposal{Node: c.store.Self.Actor}}
}

// run joins batches until one is chosen, and then replicates the result further if the level needs more than a
// majority.
func (c *strongCall) run() (callOutcome, error) {
	if err := c.checkEnoughOwnersUp(); err != nil {
		return callOutcome{}, err
	}
	if err := c.runInQueue(); err != nil {
		return callOutcome{}, err
	}
	if c.out.answer != nil {
		return c.out, nil
	}
	c.failure.Unknown = c.failure.Unknown || c.out.wrote != nil
	return c.out, c.coord.replicateBeyondMajority(c.ctx, &c.failure, c.out.chosen, c.deadline)
}

// checkEnoughOwnersUp fails if too few owners are up for a level above a majority, before anything is written.
func (c *strongCall) checkEnoughOwnersUp() error {
	f := &c.failure
	v := c.coord.cluster.View()
	if f.Level == Quorum || f.Level == Strong || v == nil {
		return nil
	}
	var targetBuf targetBuffer
	_, _, err := chooseTargets(v, v.Partition(bytesOf(f.Key)), f, targetBuf[:0])
	return err
}

// runInQueue queues the call and advances the queue whenever the call has the turn, until the call ends.
func (c *strongCall) runInQueue() error {
	defer c.leaveQueue() // also if the caller's function panics
	for {
		ended, err := c.awaitTurn()
		if err == nil && !ended {
			err = c.advanceQueue()
		}
		if err == errPossiblyPurged {
			err = c.rereadPossiblyPurgedKey()
		}
		if err != nil || ended {
			return err
		}
	}
}

// decideUnlessAlreadyApplied returns what the call wants to write in batch b. If the value's header shows that an earlier
// attempt of the call took effect, it records that write in c.out instead of repeating it (rule: receipts).
func (c *strongCall) decideUnlessAlreadyApplied(b *batch) (callDecision, error) {
	c.out = callOutcome{}
	// Postpone a causal write that would change the record, unless it is first in the batch. Earlier calls have
	// already based their results on the unchanged record.
	if c.causalRecord != nil && c != b.calls[0] && !vclock.Join(b.pending.Set, *c.causalRecord).Equal(b.pending.Set) {
		return callDecision{postpone: true}, nil
	}
	seen := &b.pending.PrepareResult
	if c.runsFunction {
		// Make a copy, because a slow function may outlive the batch.
		seen = new(*seen)
	}
	switch writeOutcome, ballot := c.proposal.Outcome(&b.found); {
	case writeOutcome == paxos.Lost:
		if invariants.Enabled {
			c.checkOwnWriteAbsent(&b.found)
		}
		c.writeMayResurface = c.proposal.HasSentWrite() && !c.proposal.IsResolvedBy(&b.found)
		return c.decide(seen, b.now)
	case writeOutcome == paxos.Applied && c.onAlreadyApplied != nil && defences.Renewal:
		c.out.wrote = c.writeSentUnderBallot(ballot)
		return c.onAlreadyApplied(seen, b.now)
	case writeOutcome == paxos.Applied, writeOutcome == paxos.Overwritten && c.blind:
		c.out.wrote = c.writeSentUnderBallot(ballot)
		return callDecision{}, nil
	}
	c.failure.Replicas = nil
	c.failure.Unknown = true
	return callDecision{}, c.failure.Because(errOutcomeUnknown)
}

// noteWriteSent records that the call's write is being sent under the Paxos ballot.
func (c *strongCall) noteWriteSent(ballot uint64) {
	if c.written == nil {
		c.written = c.oneWrite[:0]
	}
	c.proposal.NoteSent(ballot)
	c.written = append(c.written, sentWrite{ballot, c.out.wrote})
}

// writeSentUnderBallot returns the write that the call has sent under a Paxos ballot, or nil.
func (c *strongCall) writeSentUnderBallot(ballot uint64) *vclock.Set {
	for _, w := range slices.Backward(c.written) {
		if w.ballot == ballot {
			return w.Set
		}
	}
	return nil
}

// rereadPossiblyPurgedKey runs a Quorum read to find out whether a value was deleted and purged, and to repair the
// owners. The call leaves the queue first, because the read may need a Paxos ballot itself.
func (c *strongCall) rereadPossiblyPurgedKey() error {
	c.leaveQueue()
	_, err := c.coord.coordinateRead(c.ctx, c.failure.Key, Quorum)
	err = c.coord.finalOrRetryableError(c.ctx, &c.failure, c.deadline, failureKind(err))
	if err != errPreempted {
		return err
	}
	return nil
}
