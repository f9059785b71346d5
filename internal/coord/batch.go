package coord

import (
	"cmp"
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// firstLease is how long a ballot holds its key at the owners, and so the longest that others wait
	// for a proposer that has died. It doubles each time that a queue turns out to need longer.
	firstLease = 100 * time.Millisecond
	// A batch takes no further calls once it has lasted batchTime, or they have written batchBytes.
	batchTime, batchBytes = firstLease / 4, 4 << 20
	// maxLead bounds how far a ballot is stamped ahead of its arrival. A queue that plain writes keep
	// overtaking takes a lead, to get above those that are on their way.
	maxLead = 50 * time.Millisecond
	// maxPause bounds the pause between the ballots of a queue that keeps failing.
	maxPause = 50 * time.Millisecond
	// maxLowBallots is how many low ballots a queue tries before it takes one of the present time. Each
	// refusal names a higher stamp: the closed timestamp, or the promise of one of the owners.
	maxLowBallots = 6
)

// A batch is one ballot that is promised, and the calls that share it.
type batch struct {
	ballot
	low, leads bool // its ballot is as low as may be, or ahead of the time
	reads      bool // none of its calls can write
	found      paxos.Found
	began      time.Time // when it was promised, by run.Now
	now        time.Time // by which its calls judge expiry

	// The calls were all waiting before the prepare was sent, so found has whatever had ended before any
	// of them began. calls[:next] have had their turn.
	calls []*strongCall
	next  int

	draft   paxos.Draft
	last    *vclock.Set // the batch's last write, as its author has it
	bytes   int
	expire  bool
	replace *vclock.Set

	// insists says that the batch goes on although a call leaves whose write it has. That call then ends as
	// unknown. Otherwise the batch is void, and the call is not applied. A batch insists after one that was
	// void, or a queue whose oldest calls keep running out of time would never send anything.
	insists bool
	// void says that the batch must not be sent, and sent that it has been. The lock of the queues guards them.
	void, sent bool
}

// retries are what a queue knows of its ballots since the last one that was chosen.
//
// A seal gives an old value a new dot, and so would supersede writes at a low level that it has not seen.
// So a batch that writes nothing takes the lowest ballot that the owners allow (rule: low-seal).
type retries struct {
	failed int
	lease  time.Duration
	above  uint64        // the next ballot must be above this stamp
	trip   time.Duration // the quickest prepare so far

	// oneWay is how long a prepare takes to the owners, once other writes or ballots have come first. These are
	// stamped near the owners meanwhile, so without a lead a distant proposer would always be too late.
	oneWay time.Duration

	voided bool // a batch was given up for a call that had left, or was late

	onlySeals bool // the last batch had nothing to write
	lows      int
	lowAbove  uint64 // the next low ballot must be above this stamp
	released  uint64 // the ballot that was given up for a low one
	// lookedAgain says that the queue has once gone back from low ballots to one of the present time.
	lookedAgain bool
}

// noteRefusal takes the promise or the record that has stood against a prepare, or 0.
func (l *retries) noteRefusal(by uint64) {
	l.above = max(l.above, by)
	// A low ballot need not go above the queue's own, whose release has yet to arrive.
	if by != l.released {
		l.lowAbove = max(l.lowAbove, by)
	}
	// The key has changed since the calls chose to write nothing, and others may have joined them. A distant
	// proposer would spend all its low ballots behind the near ones, so it first lets the calls decide again.
	if l.onlySeals && by > l.released && !l.lookedAgain {
		l.onlySeals = false
		l.lookedAgain = true
	}
}

// advance does the next step of the queue's work. The call has the turn.
func (c *strongCall) advance() error {
	if err := c.fault; err != nil {
		c.fault = nil
		return c.own(err)
	}
	l := c.queue
	b := l.batch
	if b == nil {
		return c.runPhase(&batch{}, (*phase).beginBatch)
	}
	c.queues.Lock()
	next := b.nextLocked()
	if next != nil && next != c {
		l.handOverLocked(next)
	}
	c.queues.Unlock()
	switch next {
	case nil:
		return c.runPhase(b, (*phase).endBatch)
	case c:
		return c.decideIn(b)
	}
	return nil
}

// nextLocked gives the call that is to decide next, or nil if the batch is to end.
func (b *batch) nextLocked() *strongCall {
	for ; b.next < len(b.calls) && !b.void; b.next++ {
		c := b.calls[b.next]
		full := b.next > 0 && (b.bytes > batchBytes || run.Since(b.began) > batchTime)
		if c.queue != nil && (!full || c.proposal.InDoubt()) {
			return c
		}
	}
	return nil
}

// nextBatch gives the oldest call of the queue, and those that can share a ballot with it.
func (p *phase) nextBatch() (calls []*strongCall) {
	p.queues.Lock()
	defer p.queues.Unlock()
	for _, c := range p.queue.calls {
		first := p.queue.calls[0]
		if (c.settles == nil) != (first.settles == nil) {
			continue
		}
		// A call with a longer lease has a slow function, which would keep the others waiting.
		slow := c != first && c.lease != firstLease
		if slow || len(calls) == paxos.MaxBatch {
			break
		}
		c.batched = len(p.queue.calls) > 1
		calls = append(calls, c)
	}
	return calls
}

// beginBatch has a ballot promised for the calls of the next batch.
func (p *phase) beginBatch(b *batch) error {
	l := p.queue
	if err := p.backOff(); err != nil {
		return err
	}
	b.calls = p.nextBatch()
	if len(b.calls) == 0 { // all have left
		return nil
	}
	p.chooseBallot(b)
	err := p.getPromises(b)
	if err == errOutbid {
		p.noteOutbid(b)
		return nil
	}
	if err != nil {
		return err
	}
	if b.low && !b.found.Chosen {
		p.findLowWrites(p.ctx, &b.ballot, &b.found, p.deadline)
	}
	b.insists = l.voided
	b.began, b.now = run.Now(), p.cluster.AgreedTime()
	if err := p.cluster.CheckTime(); err != nil { // The clocks may have lost their majority during the prepare.
		p.release(&b.ballot)
		return p.failure.Because(err)
	}
	b.calls = b.calls[:min(len(b.calls), max(b.found.Room(), 1))]
	// Another proposer's call may have begun by a slower clock, and its stamps be as far behind.
	b.draft = paxos.NewDraft(b.found, p.store.Self.Actor, p.store.Clock.In(-p.life.MaxRequest-2*p.life.MaxClockOffset))
	p.queues.Lock()
	l.batch = b
	p.queues.Unlock()
	return nil
}

// getPromises prepares the batch's ballot, and notes in the queue what its next ballot must know.
func (p *phase) getPromises(b *batch) (err error) {
	l := p.queue
	p.Counts.Ballots.Add(1)
	asked := run.Now()
	b.found, err = p.prepare(p.ctx, &b.ballot, p.failure, p.deadline)
	took := run.Since(asked)
	if err == nil && (l.trip == 0 || took < l.trip) {
		l.trip = took
	}

	writesAtPresentTime := !b.reads && !b.low && !b.leads
	furthest := cluster.LongestRoundTrip(b.targets)
	switch {
	case err == nil && writesAtPresentTime && b.amongPlainWrites(l.trip):
		p.release(&b.ballot)
		err = errOutbid
		l.oneWay = furthest / 2
	case b.refusedBy != 0: // A proposer with a near majority needs no lead.
		l.oneWay = max(l.oneWay, min(took, furthest)/2)
	}
	l.busy = true
	l.above = max(l.above, b.Ballot)
	l.noteRefusal(b.refusedBy)
	return err
}

// amongPlainWrites reports whether a plain write was stamped within about a round trip of the ballot. Others
// are then likely to be on their way above it. They would overtake the batch's record, and wipe out what
// tells its calls whether they have taken effect. A batch of reads has nothing to lose by that.
func (b *batch) amongPlainWrites(trip time.Duration) bool {
	last := b.found.Max()
	return b.found.IsPlain() && !last.Strong() && vclock.StampTime(b.Ballot).Sub(vclock.StampTime(last.Stamp)) < 2*trip
}

// backOff pauses a queue whose ballots keep failing. It fails if the call has no time for another one.
func (p *phase) backOff() error {
	if failed := p.queue.failed; failed >= 3 {
		longest := min(time.Millisecond<<min(failed-3, 16), maxPause)
		_ = run.Pause(p.ctx, time.Duration(p.draw()%uint64(longest))) // the context is judged below
	}
	if hasTime(p.ctx, p.deadline) {
		return nil
	}
	if p.queue.failed > 0 {
		p.failure.Cause = errOutbid
	}
	return p.failure.Because(cmp.Or(run.Ended(p.ctx), errs.Timeout))
}

// chooseBallot fills in the prepare of a batch. Ballots need not be issued by this node's clock, since the
// owners promise none twice. So a node whose own stamps are wrong can propose too.
func (p *phase) chooseBallot(b *batch) {
	l, key := p.queue, p.failure.Key
	reads, inDoubt := true, false
	var above uint64
	p.queues.Lock()
	for _, call := range b.calls {
		reads = reads && call.reads
		inDoubt = inDoubt || call.proposal.InDoubt()
		above = max(above, call.above)
	}
	lease := min(max(l.lease, b.calls[0].lease), paxos.MaxLease)
	p.queues.Unlock()
	b.Prepare = paxos.Prepare{Key: key, Token: ring.Token(key), ID: p.draw(), Lease: lease}
	b.asksAll = l.busy || p.store.Ballots.Contests(b.Token, vclock.Dot{})
	b.reads = reads
	writesNothing := (reads || l.onlySeals) && !inDoubt
	b.low = writesNothing && l.lows < maxLowBallots && defences.LowSeals

	// The random skip keeps two proposers that were refused for the same ballot from meeting again.
	switch known := max(p.store.Clock.Sent(), l.above, above); {
	case b.low:
		l.lows++
		b.Ballot = paxos.BallotAbove(max(l.lowAbove, above), 1+p.draw()%8)
	case l.failed == 0:
		b.Ballot = paxos.BallotAbove(known, 0)
	default:
		b.leads = l.trip > 0 || l.failed > 1
		lead := min(time.Millisecond<<min(l.failed, 16)/4+2*l.trip, maxLead, p.life.MaxClockOffset/4)
		lead = min(lead+l.oneWay, p.life.MaxClockOffset/2)
		b.Ballot = paxos.BallotAbove(max(known, p.store.Clock.Ahead(lead)), p.draw()%8)
	}
}

// draw gives a number that no other call on any node is likely to give.
func (c *Coordinator) draw() uint64 { return run.Mix(c.store.Self.Actor + c.draws.Add(1)) }

// noteOutbid counts a ballot that has failed. A low one is expected to.
func (p *phase) noteOutbid(b *batch) {
	p.Counts.Outbid.Add(1)
	if !b.low {
		p.queue.failed++
	}
}

// resolveDispute has a read find out whether a value was deleted, and repair. The call leaves the queue
// for that, since the read may need a ballot itself.
func (c *strongCall) resolveDispute() error {
	c.leave()
	_, err := c.getHere(c.ctx, c.failure.Key, Quorum)
	err = c.outbidUnless(c.ctx, &c.failure, c.deadline, kindOf(err))
	if err != errOutbid {
		return err
	}
	return nil
}

// decideIn makes the call's decision a part of the batch.
func (c *strongCall) decideIn(b *batch) error {
	b.next++
	b.draft.Next(len(b.calls) - b.next)
	d, err := c.resolve(b)
	switch {
	case err != nil:
		return err
	case c.ctx.Err() != nil || run.Since(c.deadline) > 0:
		return c.failure.Because(cmp.Or(run.Ended(c.ctx), errs.Timeout))
	case c.queue == nil: // Its function was slow, and the others have gone on.
		return nil
	}
	c.decided = b
	c.out.held = b.draft.Set
	c.out.horizon = b.found.Horizon
	c.out.answer = d.answer
	// An earlier call was shown the delete of an expired value, under the ballot's own stamp. A write would be
	// sent in its place with the same version, which that caller could then name without having seen the write.
	displacesExpiry := b.expire && d.write != nil && defences.SentExpiry
	switch {
	case d.postpone, displacesExpiry:
		c.out.postponed = true
	case d.write != nil:
		c.out.wrote = b.write(*d.write)
	case d.renew != nil:
		b.write(*d.renew)
	case d.expire && b.draft.Wrote():
		c.out.held = *b.write(deletion)
	case d.expire:
		b.expire, c.out.held = true, b.found.Expire()
	case d.replace != nil:
		b.replace = d.replace
		b.draft.Set = *d.replace
	}
	return nil
}

func (b *batch) write(v paxos.Value) *vclock.Set {
	set := b.draft.Write(v)
	b.last, b.bytes = &set, b.bytes+len(v.Value)
	return b.last
}

// endBatch has the decisions of a batch chosen, or gives the batch up.
func (p *phase) endBatch(b *batch) error {
	l := p.queue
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
		l.lease = min(2*b.Lease, paxos.MaxLease)
	}

	p.queues.Lock()
	defer p.queues.Unlock()
	l.batch = nil
	switch {
	case step.Retries():
		return nil
	case err == nil:
		l.retries = retries{}
		b.endCallsLocked(l, record)
		return nil
	}
	b.noteNotChosenLocked(l, failure.Unknown)
	if err == errOutbid {
		return nil
	}
	failure.Unknown = p.failure.Unknown // What may have been stored need not be this call's write.
	return failure.Because(err)
}

// noteNotChosenLocked tells the calls whose writes were in the batch's record what may have become of them.
func (b *batch) noteNotChosenLocked(l *queue, mayBeStored bool) {
	// A causal write that has overtaken the record leaves it beside itself, where it can still be seen.
	neverSeen := b.overtaken && (len(b.found.Siblings) == 0 || b.found.IsPlain())
	for _, call := range b.calls {
		tookPart := call.queue == l && call.decided == b
		if !tookPart || call.out.wrote == nil || !b.draft.Wrote() {
			continue
		}
		if neverSeen {
			call.proposal.Overtaken()
		}
		call.failure.Unknown = call.failure.Unknown || mayBeStored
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

// conclude decides how a batch goes on, and gives what the key holds if it is chosen. The writes of its calls
// are in doubt from now on, if they are to be sent.
func (p *phase) conclude(b *batch) (record vclock.Set, step paxos.BatchStep) {
	if b.replace != nil {
		b.found.Replace(*b.replace)
	}
	if b.draft.Wrote() {
		*b.last = b.draft.Record()
	}
	l, found := p.queue, b.found
	p.queues.Lock()
	defer p.queues.Unlock()
	l.onlySeals = false
	step = b.factsLocked(l).Next()
	switch step {
	case paxos.BatchAbandon:
		l.voided = true
	case paxos.BatchRetryHigh:
		l.lows = maxLowBallots
	case paxos.BatchRetryLonger:
		l.lease = min(2*b.Lease, paxos.MaxLease)
	case paxos.BatchRetryLow:
		l.onlySeals = b.replace == nil
		l.lowAbove = max(l.lowAbove, found.Max().Stamp)
		l.released = b.Ballot
	case paxos.BatchAnswer:
		record = found.Set
	case paxos.BatchSendWrites:
		b.sendWritesLocked(l)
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
func (b *batch) factsLocked(l *queue) paxos.BatchFacts {
	facts := paxos.BatchFacts{
		Writes:   b.draft.Wrote(),
		Low:      b.low,
		Lapsed:   run.Since(b.began) > b.Lease,
		Settled:  !b.expire && b.replace == nil,
		Sealable: b.found.Sealable(),
		Expires:  b.expire,
	}
	var inDoubt, someLate, someAwait bool
	for _, call := range l.calls {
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
	facts.MaySealLow = !inDoubt && b.replace == nil && l.lows < maxLowBallots && defences.LowSeals
	return facts
}

// sendWritesLocked notes that the batch's record goes out. A header has only the last receipt of each node.
// So a call whose earlier write the batch has found must look for this ballot's receipt from now on, and a
// call that is in doubt but has not taken part can no longer rely on receipts.
func (b *batch) sendWritesLocked(l *queue) {
	b.sent = true
	for _, call := range l.calls {
		switch {
		case call.decided != b:
			call.proposal.Interrupt()
		case call.out.wrote != nil:
			call.noteSent(b.Ballot)
		}
	}
}

// endCallsLocked ends the calls of a batch that is chosen. The active call, if any, leaves last, and so hands the turn to
// a call that is still waiting.
func (b *batch) endCallsLocked(l *queue, record vclock.Set) {
	active := l.active
	for _, call := range b.calls {
		if call.queue != l || call.decided != b {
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

// A phase is the prepare or the accept of a batch, while it waits for the owners.
//
// A batch belongs to none of its calls. If it ran under the deadline of one, a queue whose oldest call
// has less than a round trip left would give up every prepare, and never get shorter.
type phase struct {
	*Coordinator
	queue    *queue
	ctx      context.Context
	deadline time.Time
	failure  *Failure
}

// runPhase carries out a phase of a batch. A call that is alone in its queue does that itself. Otherwise a
// goroutine takes the turn, and goes on for as long as any call of the queue waits.
func (c *strongCall) runPhase(b *batch, work func(*phase, *batch) error) error {
	l := c.queue
	c.queues.Lock()
	if len(l.calls) == 1 || !defences.SharedPhases {
		c.queues.Unlock()
		return work(&phase{c.Coordinator, l, c.ctx, c.deadline, &c.failure}, b)
	}
	ctx, cancel := context.WithCancel(c.life.Context())
	p := &phase{c.Coordinator, l, ctx, c.deadline, &Failure{Op: c.failure.Op, Key: l.key, Level: Quorum}}
	for _, call := range l.calls {
		p.failure.Unknown = p.failure.Unknown || call.failure.Unknown
		if call.deadline.After(p.deadline) {
			p.deadline = call.deadline
		}
	}
	l.active, l.cancel = nil, cancel
	c.queues.Unlock()

	c.life.Go(func() {
		defer cancel()
		p.handBack(b, work(p, b))
	})
	return nil
}

// handBack gives the turn to the oldest call. If the phase has failed, that call ends with its error, and
// the others try again. Time is not up for a call that is still there.
func (p *phase) handBack(b *batch, err error) {
	l := p.queue
	p.queues.Lock()
	l.cancel = nil
	abandoned := l.batch
	if len(l.calls) > 0 {
		abandoned = nil
		first := l.calls[0]
		if slices.Contains(b.calls, first) && !errs.Is(err, errs.Timeout) {
			first.fault = err
		}
		l.handOverLocked(first)
	}
	p.queues.Unlock()
	if abandoned != nil {
		p.release(&abandoned.ballot)
	}
}

// own makes the error of a phase that was shared the call's own.
func (c *strongCall) own(err error) error {
	if err == errDisputed {
		return err
	}
	shared, ok := err.(*Failure)
	if !ok {
		return c.failure.Because(err)
	}
	f := *shared
	f.Op, f.Level = c.failure.Op, c.failure.Level
	f.Unknown = c.failure.Unknown
	if f.Kind == errs.Partial && f.Cause != nil { // Because has moved the kind there, for another call's outcome
		f.Kind, f.Cause = f.Cause, nil
	}
	return f.Because(f.Kind)
}
