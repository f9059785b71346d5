package coord

import (
	"cmp"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// These constants limit the calls that share one Paxos ballot. Calls that are retrying an already sent write are
// admitted even beyond the limits.
const (
	// maxBatchTime is how long a batch keeps taking calls. It must stay well below initialLease, or batches would
	// outlast their lease and be retried.
	maxBatchTime = initialLease / 4
	// maxBatchBytes is the total size of written values above which a batch is full.
	maxBatchBytes = 4 << 20
)

// A batch is a promised ballot and the calls that share it. strongCall.advanceQueue drives it through three steps:
//
//  1. beginBatch collects the waiting calls and gets a majority to promise a ballot.
//  2. addDecisionToBatch lets each call decide, seeing the writes of the calls before it. Nothing is sent yet.
//  3. endBatch sends the last value or a no-op, or releases the ballot. On success all calls end.
//     Otherwise they wait for the next batch, where they learn whether their writes took effect.
//
// No call returns a result before step 3 succeeds, because the state that it saw might never be sent. The holder of
// the queue's turn owns the batch, except for the fields that Coordinator.queues guards.
type batch struct {
	ballot
	usesLowestBallot bool                // the ballot is the lowest that the owners allow
	aheadOfClock     bool                // the ballot is a timestamp in the near future
	readOnly         bool                // no call in the batch can write
	found            paxos.PrepareResult // the records that came with the promises
	began            time.Time           // when the ballot was promised, by run.Now
	now              time.Time           // the time against which the calls check expiry

	// calls were all queued before the prepare was sent (see appendBatchCalls). calls[:next] have had their turn to
	// decide.
	calls   []*strongCall
	next    int
	oneCall [1]*strongCall // inline storage for calls

	// The following fields accumulate the calls' decisions.
	// pending is the key's state as the next call will see it.
	pending   paxos.PendingRecord
	lastWrite *vclock.Set // the record after the most recent write
	bytes     int         // total size of the written values
	writers   int         // number of calls that have written
	expire    bool        // an expired value must be deleted
	// replace, if not nil, is the record to re-propose instead of the record that the prepare found.
	replace *vclock.Set

	// uncancellable means that the batch is sent even if a caller gives up after adding its write. See
	// leaveQueueLocked.
	uncancellable bool
	// cancelled forbids sending the batch, and sent records that it was sent. Coordinator.queues guards both.
	cancelled, sent bool
}

// advanceQueue performs the next step of the queue's current batch. The call must hold the queue's turn.
func (c *strongCall) advanceQueue() error {
	if err := c.phaseErr; err != nil {
		c.phaseErr = nil
		return c.errorFromBatchFailure(err)
	}
	if c.decideErr != nil {
		return c.decideErr
	}
	q := c.queue
	b := q.batch
	if b == nil {
		return c.runPrepareOrAccept(&batch{})
	}
	c.coord.queues.Lock()
	next := b.nextCallLocked()
	if next != nil && next != c && next.runsFunction {
		q.setActiveCallLocked(next)
	}
	c.coord.queues.Unlock()
	switch {
	case next == nil:
		return c.runPrepareOrAccept(b)
	case next == c:
		return c.addDecisionToBatch(b)
	case !next.runsFunction:
		next.decideOnBehalfOfWaiter(b)
	}
	return nil
}

// decideOnBehalfOfWaiter runs addDecisionToBatch for the waiting call c on the current goroutine. Waking c's own
// goroutine would take longer than the decision itself, and would delay all other Paxos ballots for the key.
func (c *strongCall) decideOnBehalfOfWaiter(b *batch) {
	c.leaveMu.Lock()
	defer c.leaveMu.Unlock()
	if c.queue == nil {
		// The call has just left the queue.
		return
	}
	c.decideErr = c.addDecisionToBatch(b)
	if c.decideErr != nil {
		c.coord.queues.Lock()
		c.queue.setActiveCallLocked(c)
		c.coord.queues.Unlock()
	}
}

// beginBatch collects the calls of the next batch and runs the Paxos prepare for them.
func (p *ballotPhase) beginBatch(b *batch) error {
	q := p.queue
	if err := p.backOff(); err != nil {
		return err
	}
	b.calls = p.appendBatchCalls(b.oneCall[:0])
	if len(b.calls) == 0 {
		// Every waiting call has left the queue, so there is nothing to prepare.
		return nil
	}
	p.chooseBallot(b)
	asked := p.coord.cluster.AgreedTime()
	err := p.getPromises(b)
	if err == errPreempted {
		p.notePreempted(b)
		return nil
	}
	if err != nil {
		return err
	}
	if b.usesLowestBallot && !b.found.Chosen {
		p.coord.mergeMinorityWrites(p.ctx, &b.ballot, &b.found, p.deadline)
	}
	b.uncancellable = q.hadCancelledBatch
	b.began = run.Now()
	b.now = p.coord.cluster.AgreedTime()
	if err := p.coord.cluster.CheckTime(); err != nil {
		// Give up, because the cluster's time became unreliable during the prepare and expiry cannot be checked.
		p.coord.releaseBallot(&b.ballot)
		return p.failure.Because(err)
	}
	// Start over if one of the key's siblings expired during the prepare. A put may have replaced all siblings just
	// before that expiry. The calls would then see the remaining sibling alone, a state that the key never had
	// (rule: sibling-expiry). Reads perform this check themselves.
	if !b.readOnly && siblings.LosesSiblingBetween(b.found.Set, asked, b.now) {
		p.coord.releaseBallot(&b.ballot)
		return nil
	}
	// Limit the batch to the number of free timestamps between the current record and the Paxos ballot, because
	// each call needs its own timestamp as its version.
	b.calls = b.calls[:min(len(b.calls), max(b.found.BatchCapacity(), 1))]
	// A value's header lists recent writes (receipts), so that a retrying call can tell whether its write took
	// effect. Drop the entries whose calls must have timed out by now, even by a slow clock.
	receiptsFrom := p.coord.store.Clock.StampFromNow(-p.coord.life.MaxRequest - 2*p.coord.life.MaxClockOffset)
	b.pending = paxos.NewPendingRecord(b.found, p.coord.store.Self.Actor, receiptsFrom)
	p.coord.queues.Lock()
	q.batch = b
	p.coord.queues.Unlock()
	return nil
}

// appendBatchCalls appends the first call of the queue, and those that can share a ballot with it. It must precede the prepare,
// and no call may join later (I11). TestSimLateCallAwaitsTheNextBallot shows why:
//
//  1. Owners A and B promise the ballot, and show the old value.
//  2. While their answers are on their way, a put is acknowledged.
//  3. The caller of that put begins an Update. In this batch it would be shown the old value.
func (p *ballotPhase) appendBatchCalls(calls []*strongCall) []*strongCall {
	p.coord.queues.Lock()
	defer p.coord.queues.Unlock()
	p.queue.reorderLocked()
	for _, c := range p.queue.calls {
		first := p.queue.calls[0]
		if (c.causalRecord == nil) != (first.causalRecord == nil) {
			// Do not mix causal writes with other calls. A causal write is merged into the existing record and
			// re-proposed, which is impossible if the batch also writes a new value.
			continue
		}
		if c.waitsForAll != first.waitsForAll { // An owner that hangs must not hold up calls that need only a majority.
			continue
		}
		// A call with a longer lease has a slow Update function. Keep it out of another call's batch, which it would
		// delay.
		slow := c.lease != initialLease || (c.maxTurnDuration(p.queue) != initialLease && !anyHasSentWrite(p.queue.calls))
		if (slow && c != first) || len(calls) == paxos.MaxBatch {
			break
		}
		c.batched = len(p.queue.calls) > 1
		calls = append(calls, c)
	}
	return calls
}

// nextCallLocked returns the next call that should choose its write, or nil if the batch should end. Even a full
// batch takes calls that sent a write earlier. If left out, they could no longer tell whether that write took
// effect. See markWritesSentLocked.
func (b *batch) nextCallLocked() *strongCall {
	for ; b.next < len(b.calls) && !b.cancelled; b.next++ {
		c := b.calls[b.next]
		full := b.next > 0 && (b.bytes > maxBatchBytes || run.Since(b.began) > maxBatchTime)
		if c.queue != nil && (!full || c.proposal.HasSentWrite()) {
			return c
		}
	}
	return nil
}

// addDecisionToBatch obtains the call's decision and applies it to the batch's pending record.
func (c *strongCall) addDecisionToBatch(b *batch) error {
	b.next++
	b.pending.BeginCall(len(b.calls) - b.next)
	d, err := c.decideUnlessAlreadyApplied(b)
	addsValue := d.write != nil && !d.write.Tombstone
	if err == nil && b.view.AnyFull && addsValue && !c.proposal.HasSentWrite() {
		err = c.coord.checkFreeSpace(b.targets, b.need, &c.failure)
	}
	switch {
	case err != nil:
		return err
	case c.ctx.Err() != nil || run.Since(c.deadline) > 0:
		return c.failure.Because(cmp.Or(run.ContextErr(c.ctx), errs.Timeout))
	case c.queue == nil:
		// The Update function ran too long, and the other calls have continued without this call.
		return nil
	}
	c.decidedIn = b
	c.out.held = b.pending.Set
	c.out.horizon = b.found.Horizon
	c.out.at = b.now
	c.out.answer = d.answer
	// If an earlier call in the batch has seen an expired value as deleted, postpone this write to the next batch
	// (rule: seal). The case "a refusal beside a write" of TestSimTraps shows what would happen otherwise:
	//
	//  1. Call X finds the value expired. It is refused, with the version of a delete under ballot 20.
	//  2. Call Y writes. Its value would be sent in the place of that delete, with the version 20 too.
	//  3. X's caller writes again, if the version is still 20, and replaces Y's value without having seen it.
	displacesExpiry := b.expire && d.write != nil && defences.SentExpiry
	switch {
	case d.postpone, displacesExpiry:
		c.out.postponed = true
	case d.write != nil:
		c.out.wrote = b.write(*d.write)
		b.writers++
	case d.renew != nil:
		b.write(*d.renew)
	case d.expire && b.pending.HasWrite():
		c.out.held = *b.write(deletion)
	case d.expire:
		b.expire = true
		c.out.held = b.found.ExpiryRecord()
	case d.replace != nil:
		b.replace = d.replace
		b.pending.Set = *d.replace
	}
	return nil
}

// write makes v the value that the following calls see, and returns the resulting record.
func (b *batch) write(v paxos.Value) *vclock.Set {
	set := b.pending.Write(v)
	b.lastWrite = &set
	b.bytes += len(v.Value)
	return b.lastWrite
}
