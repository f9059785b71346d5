package coord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/keylock"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

var errFateUnknown = errors.New("another kind of write has replaced it on its way")

// A decision is what a call does with what it has found. The zero decision only makes sure that
// this is chosen.
type decision struct {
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
	*Coordinator
	ctx      context.Context
	deadline time.Time

	// decide is asked in each batch, unless an earlier batch's write has taken effect. It judges expiry
	// by now. An error of its own ends the call at once, with an unknown outcome if a write is in doubt.
	decide func(f *paxos.Found, now time.Time) (decision, error)
	// confirm, if not nil, is asked in its place if one has.
	confirm func(f *paxos.Found, now time.Time) (decision, error)
	// blind says that the caller learns nothing of the value that the call replaces. So if a plain write
	// has wiped out what became of the call, it can count as made just before that write.
	blind bool
	// reads says that decide never writes.
	reads bool
	// settles, if not nil, is the record of a causal write, which decide may have sealed along with what was found.
	// Only other such calls can follow that, so they share their batches with no others.
	settles *vclock.Set
	// final says that a write which the call does not find must never appear, as a Strong get promises.
	final bool
	// above is a stamp that its ballots must be above.
	above uint64
	// lease is how long it may keep the key from others.
	lease time.Duration
	// closed says that the node was closed while the caller's function ran, outside run.Life.Calls.
	closed bool

	turn run.Signal // set when it has the turn or has ended

	// The rest belongs to the call while it has the turn or is not in the queue. Otherwise the call that
	// has the turn may change it, with the lock of the queues.

	failure Failure
	queue   *queue // nil while it is not in it
	batched bool   // it has been part of a batch
	fault   error  // of a phase that was shared, which has ended the call
	decided *batch // the last one in which it has
	out     outcome
	// revivable says that an earlier write of the call is not in what the batch has found, but that a higher
	// ballot may still find it and have it chosen.
	revivable bool
	ended     bool // out is chosen
	proposal  paxos.Proposal
	written   map[uint64]*vclock.Set // by ballot
}

// An outcome is how a call ends if the batch in which it has decided is chosen.
type outcome struct {
	// held is what the call has seen, and chosen what the key holds after the batch. The calls of a batch
	// share their memory. horizon is as in paxos.Found.
	held, chosen vclock.Set
	horizon      uint64
	// wrote is the call's own write, or nil. Later ones may have followed it.
	wrote     *vclock.Set
	answer    error
	postponed bool
}

func (c *Coordinator) newStrongCall(ctx context.Context, op, key string, level Level, deadline time.Time) *strongCall {
	return &strongCall{Coordinator: c, ctx: ctx, deadline: deadline, lease: firstLease, turn: run.NewSignal(),
		failure: Failure{Op: op, Key: key, Level: level}, proposal: paxos.Proposal{Node: c.store.Self.Actor}}
}

// run takes part in batches until one ends the call, and then sees to the call's level.
func (c *strongCall) run() (outcome, error) {
	if err := c.checkLevel(); err != nil {
		return outcome{}, err
	}
	if err := c.takePart(); err != nil {
		return outcome{}, err
	}
	if c.out.answer != nil {
		return c.out, nil
	}
	c.failure.Unknown = c.failure.Unknown || c.out.wrote != nil
	return c.out, c.spread(c.ctx, &c.failure, c.out.chosen, c.deadline)
}

// checkLevel fails if too few owners are up for a level above a majority, before anything is written.
func (c *strongCall) checkLevel() error {
	f, v := &c.failure, c.cluster.View()
	if f.Level == Quorum || f.Level == Strong || v == nil {
		return nil
	}
	var space targetRoom
	_, _, err := choose(v, v.Partition(bytesOf(f.Key)), f, space[:0])
	return err
}

// takePart is the call's time in the queue.
func (c *strongCall) takePart() error {
	defer c.leave() // also if the caller's function panics
	for {
		ended, err := c.awaitTurn()
		if err == nil && !ended {
			err = c.advance()
		}
		if err == errDisputed {
			err = c.resolveDispute()
		}
		if err != nil || ended {
			return err
		}
	}
}

// resolve decides what to do in a batch, unless what the batch has found includes an earlier write of
// the call. That is then noted in the outcome (rule: receipts).
func (c *strongCall) resolve(b *batch) (decision, error) {
	c.out = outcome{}
	// A record that adds anything could undo what an earlier call of the batch has decided. So it waits for the
	// next batch, unless its call is the first.
	if c.settles != nil && c != b.calls[0] && !vclock.Join(b.draft.Set, *c.settles).Equal(b.draft.Set) {
		return decision{postpone: true}, nil
	}
	switch fate, ballot := c.proposal.Fate(&b.found); {
	case fate == paxos.Lost:
		if invariants.Enabled {
			c.checkNotFound(&b.found)
		}
		c.revivable = c.proposal.InDoubt() && !c.proposal.Settled(&b.found)
		seen := b.draft.Found // a copy, since a slow function outlasts the batch
		return c.decide(&seen, b.now)
	case fate == paxos.Applied && c.confirm != nil && defences.Renewal:
		c.out.wrote = c.written[ballot]
		seen := b.draft.Found
		return c.confirm(&seen, b.now)
	case fate == paxos.Applied, fate == paxos.Overwritten && c.blind:
		c.out.wrote = c.written[ballot]
		return decision{}, nil
	}
	c.failure.Replicas, c.failure.Unknown = nil, true
	return decision{}, c.failure.Because(errFateUnknown)
}

// noteSent puts the call's write in doubt under a ballot.
func (c *strongCall) noteSent(ballot uint64) {
	if c.written == nil {
		c.written = map[uint64]*vclock.Set{}
	}
	c.proposal.Sent(ballot)
	c.written[ballot] = c.out.wrote
}

var errQueueFull = fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, keylock.MaxWaiters)

var errShared = errors.New("no ballot that it has shared with other calls of the key was chosen")

// queues are the calls of this node that need a ballot, by key.
type queues struct {
	sync.Mutex
	byKey map[string]*queue
}

// A queue is the calls that need a ballot for one key, in the order of their arrival. One of them has
// the turn: it begins a batch, or decides in it and hands the turn on, or has the result sent. So each
// call decides on its caller's goroutine, and any of them may leave at any time.
type queue struct {
	key string

	// These are guarded by the lock of the queues.
	calls  []*strongCall
	active *strongCall        // has the turn; nil while a phase that is shared has it
	cancel context.CancelFunc // ends that phase
	batch  *batch             // nil unless a ballot is promised; only the active call changes it

	// The rest belongs to the active call.
	retries
	// busy says that the key has had a ballot since the queue began.
	busy bool
}

// joinLocked puts the call at the end of its key's queue.
func (c *strongCall) joinLocked() error {
	l := c.queues.byKey[c.failure.Key]
	switch {
	case l == nil:
		l = &queue{key: c.failure.Key, active: c}
		c.queues.byKey[c.failure.Key] = l
	case len(l.calls) > keylock.MaxWaiters:
		return errQueueFull
	}
	l.calls = append(l.calls, c)
	c.queue = l
	return nil
}

// awaitTurn waits, in the queue, until the call has the turn or a batch has ended it.
func (c *strongCall) awaitTurn() (ended bool, err error) {
	for err == nil {
		c.queues.Lock()
		if c.queue == nil && !c.ended {
			err = c.joinLocked()
		}
		ended = c.ended
		hasTurn := c.queue != nil && c.queue.active == c
		c.queues.Unlock()
		if ended || hasTurn {
			return ended, nil
		}
		if err == nil {
			_, err = run.Wait(c.ctx, c.deadline, c.turn)
		}
	}
	c.leave()
	if c.ended { // A batch has ended the call just before it left.
		return true, nil
	}
	c.failure.Cause = errTurn
	if c.batched {
		c.failure.Cause = errShared
	}
	return false, c.failure.Because(err)
}

// handOverLocked gives the turn to another call of the queue.
func (l *queue) handOverLocked(to *strongCall) {
	l.active = to
	to.turn.Set()
}

// leave takes the call out of its queue, if it is in it.
func (c *strongCall) leave() {
	c.queues.Lock()
	abandoned := c.leaveLocked()
	c.queues.Unlock()
	if abandoned != nil && c.life.Calls.Enter() {
		c.release(&abandoned.ballot)
		c.life.Calls.Leave()
	}
}

// leaveLocked gives the open batch if nobody is left to end it.
func (c *strongCall) leaveLocked() (abandoned *batch) {
	l := c.queue
	if l == nil {
		return nil
	}
	b := l.batch
	writeIsInBatch := b != nil && c.decided == b && c.out.wrote != nil
	if writeIsInBatch && !c.ended {
		if b.sent || b.insists {
			c.failure.Unknown = true
		} else { // The write must not be sent after the caller has been told that it was not.
			b.void = true
		}
	}
	i := slices.Index(l.calls, c)
	l.calls = slices.Delete(l.calls, i, i+1)
	c.queue = nil
	c.proposal.Interrupt()
	if len(l.calls) > 0 {
		if l.active == c {
			l.handOverLocked(l.calls[0])
		}
		return nil
	}
	delete(c.queues.byKey, l.key)
	if l.active == nil { // A shared phase has the turn, and releases its batch itself.
		l.cancel()
		return nil
	}
	return b
}

// runOutside runs a caller's function while the call has the turn. The function may be slow, hang, call
// the node for the same key, or close it. So it runs outside run.Life.Calls, and when the call's lease is
// over the call leaves the queue, to join it again afterwards.
func (c *strongCall) runOutside(function func()) {
	began, left := run.Now(), make(chan struct{})
	timer := time.AfterFunc(c.lease, func() {
		c.leave()
		close(left)
	})
	c.life.Calls.Leave()
	defer func() { // also if the function panics
		c.closed = !c.life.Calls.Enter()
		if !timer.Stop() {
			<-left
		}
		c.lease = max(c.lease, 2*run.Since(began)) // it has not hung, so a second run is worth waiting for
	}()
	function()
}
