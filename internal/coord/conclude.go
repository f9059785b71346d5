package coord

import (
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// endBatch has the decisions of a batch chosen, or gives the batch up.
func (p *phase) endBatch(b *batch) error {
	q := p.queue
	record, step := p.conclude(b)
	failure := *p.failure
	failure.Unknown = false
	var err error
	if step.Sends() {
		err = p.accept(p.ctx, &b.ballot, b.toSend(record), &failure, p.deadline)
		if err == nil {
			p.trim(b, record)
		}
	} else {
		p.release(&b.ballot)
	}
	if err == errOutbid {
		p.noteOutbid(b)
		q.lease = min(2*b.Lease, paxos.MaxLease)
	}

	p.queues.Lock()
	defer p.queues.Unlock()
	q.batch = nil
	switch {
	case step.Retries():
		return nil
	case err == nil:
		q.retries = retries{}
		b.endCallsLocked(q, record)
		return nil
	}
	b.noteNotChosenLocked(q, failure.Unknown)
	if err == errOutbid {
		return nil
	}
	failure.Unknown = p.failure.Unknown // What may have been stored need not be this call's write.
	return failure.Because(err)
}

// conclude decides how a batch goes on, and gives what the key holds if it is chosen. The writes of its calls
// are in doubt from now on, if they are to be sent.
func (p *phase) conclude(b *batch) (record vclock.Set, step paxos.BatchStep) {
	if b.replace != nil {
		b.found.Replace(*b.replace)
	}
	if b.draft.Wrote() {
		*b.last = b.draft.Record()
	}
	q, found := p.queue, b.found
	p.queues.Lock()
	defer p.queues.Unlock()
	q.onlySeals = false
	step = b.factsLocked(q).Next()
	switch step {
	case paxos.BatchAbandon:
		q.voided = true
	case paxos.BatchRetryHigh:
		q.lows = maxLowBallots
	case paxos.BatchRetryLonger:
		q.lease = min(2*b.Lease, paxos.MaxLease)
	case paxos.BatchRetryLow:
		q.onlySeals = b.replace == nil
		q.lowAbove = max(q.lowAbove, found.Max().Stamp)
		q.released = b.Ballot
	case paxos.BatchAnswer:
		record = found.Set
	case paxos.BatchSendWrites:
		b.sendWritesLocked(q)
		record = *b.last
	case paxos.BatchSendExpiry:
		record = found.Expire()
	case paxos.BatchSendSeal:
		p.Counts.Seals.Add(1)
		record = found.Seal()
	}
	return record, step
}

// factsLocked sums up a batch, and the calls of the queue that have decided in it.
func (b *batch) factsLocked(q *queue) paxos.BatchFacts {
	facts := paxos.BatchFacts{
		Writes:   b.draft.Wrote(),
		Low:      b.low,
		Lapsed:   run.Since(b.began) > b.Lease,
		Settled:  !b.expire && b.replace == nil,
		Sealable: b.found.Sealable(),
		Expires:  b.expire,
	}
	var inDoubt, someLate, someAwait bool
	for _, call := range q.calls {
		if call.decided != b {
			continue
		}
		facts.Settled = facts.Settled && call.proposal.NeedsNoSeal(&b.found, call.final)
		inDoubt = inDoubt || call.proposal.InDoubt()
		if run.Since(call.deadline) > 0 {
			someLate = true
		} else {
			someAwait = true
		}
	}
	facts.Void = b.void || !someAwait || (someLate && !b.insists)
	facts.MaySealLow = !inDoubt && b.replace == nil && q.lows < maxLowBallots && defences.LowSeals
	return facts
}

// sendWritesLocked notes that the batch's record goes out. A header has only the last receipt of each node.
// So a call whose earlier write the batch has found must look for this ballot's receipt from now on, and a
// call that is in doubt but has not taken part can no longer rely on receipts.
func (b *batch) sendWritesLocked(q *queue) {
	b.sent = true
	for _, call := range q.calls {
		switch {
		case call.decided != b:
			call.proposal.Interrupt()
		case call.out.wrote != nil:
			call.noteSent(b.Ballot)
		}
	}
}

// toSend is the record with the siblings that stay beside it until it is chosen, unless no owner would take so much.
func (b *batch) toSend(record vclock.Set) vclock.Set {
	whole := b.found.Beside(record)
	if len(whole.Siblings) > len(record.Siblings) && len(replica.FromSet(whole).Value) > store.MaxRecordBytes {
		return record
	}
	return whole
}

// trim takes the siblings away that a record has left beside it, now that it is chosen. If that fails they
// stay like those of writes at a low level that the ballot has missed.
func (p *phase) trim(b *batch, record vclock.Set) {
	if len(b.toSend(record).Siblings) > len(record.Siblings) {
		_ = p.copyTo(p.ctx, &Failure{Op: OpUpdate, Key: b.Key, Level: Quorum, Unknown: true}, record, p.deadline)
	}
}

// noteNotChosenLocked tells the calls whose writes were in the batch's record what may have become of them.
func (b *batch) noteNotChosenLocked(q *queue, mayBeStored bool) {
	// A causal write that has overtaken the record leaves it beside itself, where it can still be seen.
	neverSeen := b.overtaken && (len(b.found.Siblings) == 0 || b.found.IsPlain())
	for _, call := range b.calls {
		tookPart := call.queue == q && call.decided == b
		if !tookPart || call.out.wrote == nil || !b.draft.Wrote() {
			continue
		}
		if neverSeen {
			call.proposal.Overtaken()
		}
		call.failure.Unknown = call.failure.Unknown || mayBeStored
	}
}

// endCallsLocked ends the calls of a batch that is chosen. The active call, if any, leaves last, and so hands the turn to
// a call that is still waiting.
func (b *batch) endCallsLocked(q *queue, record vclock.Set) {
	active := q.active
	for _, call := range b.calls {
		if call.queue != q || call.decided != b {
			continue
		}
		if call.out.postponed {
			// None of the call's writes can take effect any more, so it begins anew.
			call.proposal = paxos.Proposal{Node: call.proposal.Node}
			call.written = nil
			call.decided = nil
			continue
		}
		call.ended = true
		call.out.chosen = record
		if call != active {
			call.leaveLocked()
			call.turn.Set()
		}
	}
	if active != nil && active.ended {
		active.leaveLocked()
	}
}
