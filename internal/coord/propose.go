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

// A callDecision is what a call does with what it has found. The zero decision only makes sure that
// this is chosen.
type callDecision struct {
	// write takes the place of all that was found.
	write *paxos.Value
	// renew is like write, for a call whose own write has taken effect.
	renew *paxos.Value
	// replace is sealed instead of what was found. It may be sent any number of times.
	replace *vclock.Set
	// expire has a value that has expired deleted. That is no write of the caller's.
	expire bool
	// answer is the error of the call once the decision is chosen.
	answer error
	// postpone has the call decide in a later batch. If it is in doubt, it no longer is once this batch is chosen.
	postpone bool
}

// A strongCall is one caller's way through the ballots of its key. It waits in the key's queue, and
// decides in each batch that it takes part in, until the decision of one is chosen.
type strongCall struct {
	coord    *Coordinator
	ctx      context.Context
	deadline time.Time

	// decide is asked in each batch, unless an earlier batch's write has taken effect. It judges expiry
	// by now. An error of its own ends the call without a ballot, with an unknown outcome if a write is in doubt. It must not
	// be errPossiblyPurged, after which a call begins again.
	decide func(f *paxos.Found, now time.Time) (callDecision, error)
	// confirm, if not nil, is asked in its place if one has.
	confirm func(f *paxos.Found, now time.Time) (callDecision, error)
	// runsFunction says that decide runs a function of the caller's. Otherwise decide and confirm must not
	// block, and may run on the goroutine of another call.
	runsFunction bool
	// blind says that the caller learns nothing of the value that the call replaces. So if a plain write
	// has wiped out what became of the call, it can count as made just before that write.
	blind bool
	// readOnly says that decide never writes.
	readOnly bool
	// settles, if not nil, is the record of a causal write, which decide may have sealed along with what was found.
	// Only other such calls can follow that, so they share their batches with no others.
	causalRecord *vclock.Set
	// absenceIsFinal says that a write which the call does not find must never appear, as a Strong get promises.
	absenceIsFinal bool
	// waitsForAll says that every owner that is up has to promise, since a majority may lack what the call must find.
	waitsForAll bool
	// above is a stamp that its ballots must be above.
	above uint64
	// lease is how long it may keep the key from others.
	lease time.Duration
	// overran is how long the function took when it last outlasted its lease, or 0.
	overran time.Duration
	// closed says that the node was closed while the caller's function ran, outside run.Lifecycle.Calls.
	closed bool

	// turn is set when it has the turn or has ended. It is nil until the call first has to wait, and the lock of the
	// queues guards that.
	turn run.Signal
	// leaveMu keeps the call in its queue while another one decides for it, which uses the caller's memory. It is
	// taken before the lock of the queues.
	leaveMu sync.Mutex

	// The rest belongs to the call while it has the turn or is not in the queue. Otherwise the call that
	// has the turn may change it, with the lock of the queues or with staying.

	failure   Failure
	queue     *keyQueue // nil while it is not in it
	batched   bool      // it has been part of a batch
	phaseErr  error     // of a phase that was shared, which has ended the call
	decideErr error     // of a decision that was made for it, which has ended the call
	decidedIn *batch    // the last one in which it has
	out       callOutcome
	// writeMayResurface says that an earlier write of the call is not in what the batch has found, but that a higher
	// ballot may still find it and have it chosen.
	writeMayResurface bool
	ended             bool // out is chosen
	proposal          paxos.Proposal
	written           []sentWrite
	oneWrite          [1]sentWrite // memory for written
}

// A sentWrite is a call's write, as its author has it, and the ballot under which it has gone out.
type sentWrite struct {
	ballot uint64
	*vclock.Set
}

// An callOutcome is how a call ends if the batch in which it has decided is chosen.
type callOutcome struct {
	// held is what the call has seen, and chosen what the key holds after the batch. The calls of a batch
	// share their memory. horizon is as in paxos.Found.
	held, chosen vclock.Set
	horizon      uint64
	// at is the time by which the call has judged expiry.
	at time.Time
	// wrote is the call's own write, or nil. Later ones may have followed it.
	wrote     *vclock.Set
	answer    error
	postponed bool
}

func (c *Coordinator) newStrongCall(ctx context.Context, op, key string, level Level, deadline time.Time) *strongCall {
	return &strongCall{coord: c, ctx: ctx, deadline: deadline, lease: initialLease,
		failure: Failure{Op: op, Key: key, Level: level}, proposal: paxos.Proposal{Node: c.store.Self.Actor}}
}

// run takes part in batches until one ends the call, and then sees to the call's level.
func (c *strongCall) run() (callOutcome, error) {
	if err := c.checkLevel(); err != nil {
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

// checkLevel fails if too few owners are up for a level above a majority, before anything is written.
func (c *strongCall) checkLevel() error {
	f, v := &c.failure, c.coord.cluster.View()
	if f.Level == Quorum || f.Level == Strong || v == nil {
		return nil
	}
	var targetBuf targetBuffer
	_, _, err := chooseTargets(v, v.Partition(bytesOf(f.Key)), f, targetBuf[:0])
	return err
}

// runInQueue is the call's time in the queue.
func (c *strongCall) runInQueue() error {
	defer c.leaveQueue() // also if the caller's function panics
	for {
		ended, err := c.awaitTurn()
		if err == nil && !ended {
			err = c.advanceQueue()
		}
		if err == errPossiblyPurged {
			err = c.resolvePossiblyPurged()
		}
		if err != nil || ended {
			return err
		}
	}
}

// decideUnlessApplied decides what to do in a batch, unless what the batch has found includes an earlier write of
// the call. That is then noted in the outcome (rule: receipts).
func (c *strongCall) decideUnlessApplied(b *batch) (callDecision, error) {
	c.out = callOutcome{}
	// A record that adds anything could undo what an earlier call of the batch has decided. So it waits for the
	// next batch, unless its call is the first.
	if c.causalRecord != nil && c != b.calls[0] && !vclock.Join(b.pending.Set, *c.causalRecord).Equal(b.pending.Set) {
		return callDecision{postpone: true}, nil
	}
	seen := &b.pending.Found
	if c.runsFunction {
		seen = new(*seen) // A slow function outlasts the batch.
	}
	switch writeOutcome, ballot := c.proposal.Fate(&b.found); {
	case writeOutcome == paxos.Lost:
		if invariants.Enabled {
			c.checkOwnWriteAbsent(&b.found)
		}
		c.writeMayResurface = c.proposal.InDoubt() && !c.proposal.Settled(&b.found)
		return c.decide(seen, b.now)
	case writeOutcome == paxos.Applied && c.confirm != nil && defences.Renewal:
		c.out.wrote = c.writtenUnder(ballot)
		return c.confirm(seen, b.now)
	case writeOutcome == paxos.Applied, writeOutcome == paxos.Overwritten && c.blind:
		c.out.wrote = c.writtenUnder(ballot)
		return callDecision{}, nil
	}
	c.failure.Replicas = nil
	c.failure.Unknown = true
	return callDecision{}, c.failure.Because(errOutcomeUnknown)
}

// noteSent puts the call's write in doubt under a ballot.
func (c *strongCall) noteSent(ballot uint64) {
	if c.written == nil {
		c.written = c.oneWrite[:0]
	}
	c.proposal.Sent(ballot)
	c.written = append(c.written, sentWrite{ballot, c.out.wrote})
}

// writtenUnder gives the write that the call has sent under a ballot, or nil.
func (c *strongCall) writtenUnder(ballot uint64) *vclock.Set {
	for _, w := range slices.Backward(c.written) {
		if w.ballot == ballot {
			return w.Set
		}
	}
	return nil
}

// resolvePossiblyPurged has a read find out whether a value was deleted, and repair. The call leaves the queue
// for that, since the read may need a ballot itself.
func (c *strongCall) resolvePossiblyPurged() error {
	c.leaveQueue()
	_, err := c.coord.coordinateRead(c.ctx, c.failure.Key, Quorum)
	err = c.coord.failureOrPreempted(c.ctx, &c.failure, c.deadline, failureKind(err))
	if err != errPreempted {
		return err
	}
	return nil
}
