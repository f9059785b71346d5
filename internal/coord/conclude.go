package coord

import (
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// proposeOrAbandonBatch finishes the Paxos round for a batch of calls on one key. It asks the owners to accept the resulting
// record. If there is nothing to write, it tells them that the ballot is abandoned.
func (p *ballotPhase) proposeOrAbandonBatch(b *batch) error {
	q := p.queue
	record, step := p.chooseBatchStep(b)
	failure := *p.failure
	// Unknown means that a write may have been stored despite an error. Clear it in this copy, so that it reflects
	// only the write below.
	failure.Unknown = false
	var err error
	if step.SendsRecord() {
		err = p.sendRecord(b, record, &failure)
	} else {
		p.coord.releaseBallot(&b.ballot)
	}

	p.coord.queues.Lock()
	defer p.coord.queues.Unlock()
	q.batch = nil
	switch {
	case step.NeedsNewBallot():
		return nil
	case err == nil:
		q.retryState = retryState{}
		b.deliverResultsLocked(q, record)
		return nil
	}
	b.noteFailedAcceptLocked(q, failure.Unknown)
	if err == errPreempted {
		return nil
	}
	// The error is returned to the call that ran this Paxos round, which may have had no write in the batch. Tell
	// it whether its own write may have been stored, not whether the batch was.
	failure.Unknown = p.failure.Unknown
	return failure.ErrorWithCause(err)
}

// sendRecord asks the owners to accept the batch's record. It reports errors as Coordinator.runPaxosAccept does.
func (p *ballotPhase) sendRecord(b *batch, record vclock.Set, f *Failure) error {
	sent := run.Now()
	err := p.coord.runPaxosAccept(p.ctx, &b.ballot, b.recordToSend(record), f, p.deadline)
	switch err {
	case nil:
		p.removeReplacedSiblings(b, record)
	case errPreempted:
		// A competing proposer got in between this node's prepare and accept. Owners hold off competitors for a
		// requested time, the lease, so ask for a longer lease in the retry.
		p.notePreempted(b)
		p.queue.lengthenLease(b)
		p.queue.notePreemptedAccept(run.Since(sent))
	}
	return err
}

// chooseBatchStep returns the batch's next step, and the record that the key holds if the step succeeds. It marks
// the writes as sent while holding the queue lock. A call that gives up concurrently therefore either cancels the
// batch in time, or learns that its write was sent.
func (p *ballotPhase) chooseBatchStep(b *batch) (record vclock.Set, step paxos.BatchStep) {
	if b.replace != nil {
		b.found.SetValuesToPropose(*b.replace)
	}
	if b.pending.HasWrite() {
		*b.lastWrite = b.pending.Finish()
	}
	q := p.queue
	found := b.found
	p.coord.queues.Lock()
	defer p.coord.queues.Unlock()
	step = b.collectBatchFactsLocked(q).NextStep()
	q.adjustAfterBatch(b, step)
	switch step {
	case paxos.BatchAnswer:
		record = found.Set
	case paxos.BatchSendWrites:
		if invariants.Enabled {
			b.checkNoAbandonedWritesLocked(q)
		}
		b.markWritesSentLocked(q)
		record = *b.lastWrite
	case paxos.BatchSendExpiry:
		record = found.ExpiryRecord()
	case paxos.BatchSendNoOp:
		p.coord.Counts.NoOps.Add(1)
		record = found.NoOpRecord()
	}
	return record, step
}

// collectBatchFactsLocked collects what package paxos needs to decide whether the batch is sent, retried or abandoned.
func (b *batch) collectBatchFactsLocked(q *keyQueue) paxos.BatchFacts {
	facts := paxos.BatchFacts{
		HasWrites:            b.pending.HasWrite(),
		IsLowBallot:          b.usesLowestBallot,
		LeaseExpired:         run.Since(b.began) > b.Lease,
		CanSkipAccept:        !b.expire && b.replace == nil,
		HasTimestampsForNoOp: b.found.HasEnoughTimestampsToRepropose(),
		MustDeleteExpired:    b.expire,
	}
	var outcomeUnknown, someLate, someAwait bool
	for _, call := range q.calls {
		if call.decidedIn != b {
			continue
		}
		facts.CanSkipAccept = facts.CanSkipAccept && call.proposal.CanSkipAccept(&b.found, call.absenceIsFinal)
		outcomeUnknown = outcomeUnknown || call.proposal.HasSentWrite()
		if run.Since(call.deadline) > 0 {
			someLate = true
		} else {
			someAwait = true
		}
	}
	// A write should not be sent after its caller's deadline (rule: not-late), so one expired call cancels the
	// whole batch. A batch marked uncancellable, to keep a busy key from starving, is still sent while any call
	// waits for it.
	facts.Cancelled = b.cancelled || !someAwait || (someLate && !b.uncancellable)
	facts.CanUseLowBallot = !outcomeUnknown && b.replace == nil && q.lowBallots < maxLowBallots && defences.LowSeals
	return facts
}

// markWritesSentLocked records that the batch's record is being sent. This also affects waiting calls outside the
// batch. A value's header lists only the last ballot under which each node wrote, called that node's receipt
// (rule: receipts). See TestCallThatSitsOutABatchLosesItsReceipt:
//
//  1. Call X writes under ballot 10. Owner A stores the record, but B and C have promised a higher ballot.
//  2. This node's ballot 20 finds the record at A. Call Y builds on it, and receipt 20 replaces receipt 10.
//  3. A later ballot finds Y's value. X's receipt is missing, although its write took effect.
//
// If X takes part in ballot 20, it sees its receipt in time, and receipt 20 covers it from then on. Otherwise X is
// marked as interrupted, and treats any later receipt of this node as an unknown outcome.
func (b *batch) markWritesSentLocked(q *keyQueue) {
	b.sent = true
	for _, call := range q.calls {
		switch {
		case call.decidedIn != b:
			call.proposal.NoteCompetingLocalCall()
		case call.out.wrote != nil:
			call.noteWriteSent(b.Ballot)
		}
	}
}

// recordToSend returns record with the causal siblings that it replaces added back, if they fit the size limit.
// They must stay stored until Paxos has chosen the record (rule: replace-when-chosen).
// TestSimLosingBallotKeepsLowWrites shows what would happen otherwise:
//
//  1. A change at One is acknowledged, and only owner A has it.
//  2. Ballot 10 finds it at A, and takes it into its record. That reaches only A, where it would replace the change.
//  3. B and C choose ballot 20, which has seen neither. It supersedes the record of ballot 10, and the change would be gone.
func (b *batch) recordToSend(record vclock.Set) vclock.Set {
	whole := b.found.WithCausalSiblings(record)
	if len(whole.Siblings) > len(record.Siblings) && len(replica.FromSet(whole).Value) > store.MaxRecordBytes {
		return record
	}
	return whole
}

// removeReplacedSiblings cleans up after Paxos has chosen record. The accept still carried the siblings that record
// replaces, so that they would survive if the ballot failed. This sends the record again without them. Errors are
// ignored: the siblings then remain, as if they were concurrent writes.
func (p *ballotPhase) removeReplacedSiblings(b *batch, record vclock.Set) {
	if len(b.recordToSend(record).Siblings) > len(record.Siblings) {
		_ = p.coord.replicatePaxosResult(p.ctx, &Failure{Op: OpUpdate, Key: b.Key, Level: Quorum, Unknown: true}, record, p.deadline)
	}
}

// noteFailedAcceptLocked updates the writers of a batch whose accept has failed. mayBeStored means that an owner may
// have the record, so that a later ballot may still find it.
//
// Each writer normally learns its outcome from the value's header during the next ballot. A last-writer-wins put
// erases that header, and then only the owners' rejections reveal the outcome. See TestSimOvertakenUpdateRunsAgain:
//
//  1. Owners A and B promise ballot 10, and an Update decides.
//  2. A put with the timestamp 15 reaches A and B.
//  3. The Update's record reaches them. It is never their newest, and both answer paxos.SupersededUnseen.
//  4. The next ballot finds the put. No majority can have shown the Update's value, so the Update runs again.
//
// Without a majority of such rejections the value may have been read before the put came, and the outcome is unknown.
func (b *batch) noteFailedAcceptLocked(q *keyQueue, mayBeStored bool) {
	// Under last-writer-wins, a record that arrives after a newer write is never visible to readers. On a causal
	// key it may stay visible as a sibling, so arriving late proves nothing
	// (TestOvertakenWriteIsLostOnlyOnAPlainValue).
	neverSeen := b.supersededUnseen && (len(b.found.Siblings) == 0 || b.found.IsPlain())
	for _, call := range b.calls {
		tookPart := call.queue == q && call.decidedIn == b
		if !tookPart || call.out.wrote == nil || !b.pending.HasWrite() {
			continue
		}
		if neverSeen {
			call.proposal.NoteLastAttemptNeverVisible()
		}
		call.failure.Unknown = call.failure.Unknown || mayBeStored
	}
}

// deliverResultsLocked gives the calls of b their results and wakes them, after Paxos has chosen record. Each call then
// removes itself from the queue. The next batch starts only when all have done so.
func (b *batch) deliverResultsLocked(q *keyQueue, record vclock.Set) {
	active := q.active
	for _, call := range b.calls {
		if call.queue != q || call.decidedIn != b {
			continue
		}
		if call.out.postponed {
			// The call will write in the next batch. Forget any writes that it proposed before: Paxos has chosen a
			// record without them, so they can no longer take effect.
			call.proposal = paxos.Proposal{Node: call.proposal.Node}
			call.written = nil
			call.decidedIn = nil
			continue
		}
		if invariants.Enabled {
			call.checkWriteWasChosen(record)
		}
		call.ended = true
		call.out.chosen = record
		if call != active {
			call.turn.Set()
		}
	}
	if active != nil && active.ended {
		active.leaveQueueLocked()
	}
}
