package coord

import (
	"cmp"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// initialLease is how long a ballot holds its key at the owners, and so the longest that others wait
	// for a proposer that has died. It doubles each time that a queue turns out to need longer.
	initialLease = 100 * time.Millisecond
	// maxBallotAhead bounds how far a ballot is stamped ahead of its arrival. A queue that plain writes keep
	// overtaking takes a lead, to get above those that are on their way.
	maxBallotAhead = 50 * time.Millisecond
	// maxBackoff bounds the pause between the ballots of a queue that keeps failing.
	maxBackoff = 50 * time.Millisecond
	// maxLowBallots is how many low ballots a queue tries before it takes one of the present time. Each
	// refusal names a higher stamp: the closed timestamp, or the promise of one of the owners.
	maxLowBallots = 6
	// slowAccept is the time from which an accept may outlast even the longest lease of a rival's ballot.
	slowAccept = paxos.MaxLease / 2
)

// retryState are what a queue knows of its ballots since the last one that was chosen. They decide the stamp and the lease
// of the next one. The owners refuse a ballot that is too low, so a mistake here costs time or a write at a low level,
// but never the order of strong calls. Whether a batch is retried at all is decided by paxos.BatchFacts.Next.
type retryState struct {
	failed         int           // the ballots that were outbid, low ones aside
	lease          time.Duration // the next ballot needs at least this one
	above          uint64        // the next ballot must be above this stamp
	fastestPrepare time.Duration // the quickest prepare so far

	// oneWay is how long a prepare takes to the owners, once other writes or ballots have come first. These are
	// stamped near the owners meanwhile, so without a lead a distant proposer would always be too late
	// (TestSimDistantProposerGetsItsTurn).
	oneWay time.Duration

	slowLosses int           // the accepts that took longer than slowAccept, and were outbid
	yield      time.Duration // the next ballot waits for so long: see noteLostAccept

	hadCancelledBatch bool // a batch was given up for a call that had left, or was late

	onlyNoOp   bool   // the last batch had nothing to write
	lowBallots int    // the low ballots so far
	lowAbove   uint64 // the next low ballot must be above this stamp
	released   uint64 // the ballot that was given up for a low one
	// returnedToHigh says that the queue has once gone back from low ballots to one of the present time.
	returnedToHigh bool
}

// backOff pauses a queue whose ballots keep failing. It fails if the call has no time for another one.
func (p *ballotPhase) backOff() error {
	if yield := p.queue.yield; yield > 0 {
		p.queue.yield = 0
		_ = run.Pause(p.ctx, min(yield, p.deadline.Sub(run.Now()))) // the context is judged below
	}
	if failed := p.queue.failed; failed >= 3 {
		longest := min(time.Millisecond<<min(failed-3, 16), maxBackoff)
		_ = run.Pause(p.ctx, time.Duration(p.coord.randomUint64()%uint64(longest))) // the context is judged below
	}
	if hasTime(p.ctx, p.deadline) {
		return nil
	}
	if p.queue.failed > 0 {
		p.failure.Cause = errPreempted
	}
	return p.failure.Because(cmp.Or(run.ContextErr(p.ctx), errs.Timeout))
}

// chooseBallot fills in the prepare of a batch. Ballots need not be issued by this node's clock, since the
// owners promise none twice. So a node whose own stamps are wrong can propose too.
//
// A ballot is of the present time at first, and leads that time after a failure. But a batch that writes nothing takes the
// lowest one that the owners allow (rule: low-seal). The trap "a strong read beside a lone write" stages why:
//
//  1. Owners A and B hold a value with the stamp 10, which a read must seal.
//  2. A put at One with the stamp 50 is acknowledged, and only C has it.
//  3. A seal under ballot 60 would bring the old value above that put. One under ballot 20 does not.
func (p *ballotPhase) chooseBallot(b *batch) {
	q := p.queue
	key := p.failure.Key
	reads := true
	inDoubt := false
	var above uint64
	p.coord.queues.Lock()
	for _, call := range b.calls {
		reads = reads && call.readOnly
		inDoubt = inDoubt || call.proposal.InDoubt()
		above = max(above, call.above)
		b.waitsForAll = b.waitsForAll || call.waitsForAll
	}
	lease := min(max(q.lease, b.calls[0].leaseIn(q)), paxos.MaxLease)
	p.coord.queues.Unlock()
	b.Prepare = paxos.Prepare{Key: key, Token: ring.Token(key), ID: p.coord.randomUint64(), Lease: lease}
	b.asksAll = q.hasPrepared || p.coord.store.Ballots.Held(b.Token, key)
	b.readOnly = reads
	writesNothing := (reads || q.onlyNoOp) && !inDoubt
	b.isLowBallot = writesNothing && q.lowBallots < maxLowBallots && defences.LowSeals

	// The random skip keeps two proposers that were refused for the same ballot from meeting again.
	switch known := max(p.coord.store.Clock.SendStamp(), q.above, above); {
	case b.isLowBallot:
		q.lowBallots++
		b.Ballot = paxos.BallotAbove(max(q.lowAbove, above), 1+p.coord.randomUint64()%8)
	case q.failed == 0:
		b.Ballot = paxos.BallotAbove(known, 0)
	default:
		b.aheadOfClock = q.fastestPrepare > 0 || q.failed > 1
		lead := min(time.Millisecond<<min(q.failed, 16)/4+2*q.fastestPrepare, maxBallotAhead, p.coord.life.MaxClockOffset/4)
		lead = min(lead+q.oneWay, p.coord.life.MaxClockOffset/2)
		b.Ballot = paxos.BallotAbove(max(known, p.coord.store.Clock.StampAhead(lead)), p.coord.randomUint64()%8)
	}
}

// randomUint64 gives a number that no other call on any node is likely to give.
func (c *Coordinator) randomUint64() uint64 {
	return run.Mix(c.store.Self.Actor + c.randomCounter.Add(1))
}

// getPromises prepares the batch's ballot, and notes in the queue what its next ballot must know.
func (p *ballotPhase) getPromises(b *batch) (err error) {
	q := p.queue
	p.coord.Counts.Ballots.Add(1)
	asked := run.Now()
	b.found, err = p.coord.prepare(p.ctx, &b.ballot, p.failure, p.deadline)
	took := run.Since(asked)
	q.lastPrepare = took
	if err == nil && (q.fastestPrepare == 0 || took < q.fastestPrepare) {
		q.fastestPrepare = took
	}

	writesAtPresentTime := !b.readOnly && !b.isLowBallot && !b.aheadOfClock
	furthest := cluster.LongestRoundTrip(b.targets)
	switch {
	case err == nil && writesAtPresentTime && b.foundRecentPlainWrite(q.fastestPrepare):
		p.coord.releaseBallot(&b.ballot)
		err = errPreempted
		q.oneWay = furthest / 2
	case b.refusedBy != 0: // A proposer with a near majority needs no lead.
		q.oneWay = max(q.oneWay, min(took, furthest)/2)
	}
	q.hasPrepared = true
	q.above = max(q.above, b.Ballot)
	q.noteRefusal(b.refusedBy)
	return err
}

// foundRecentPlainWrite reports whether a plain write was stamped within about a round trip of the ballot. Others
// are then likely to be on their way above it, so a batch that writes begins again with a lead.
// TestSimBallotLeadsAmongPlainWrites stages why:
//
//  1. Owners A and B promise ballot 10. A put with the stamp 15 is on its way.
//  2. A gets the ballot's record before the put, and B after it. C is silent.
//  3. The put has wiped out the receipt, and no majority has said whether the record came first. Its calls end as unknown.
func (b *batch) foundRecentPlainWrite(trip time.Duration) bool {
	last := b.found.Max()
	return b.found.IsPlain() && !last.Strong() && vclock.StampTime(b.Ballot).Sub(vclock.StampTime(last.Stamp)) < 2*trip
}

// noteRefusal takes the promise or the record that has stood against a prepare, or 0.
func (r *retryState) noteRefusal(by uint64) {
	r.above = max(r.above, by)
	// A low ballot need not go above the queue's own, whose release has yet to arrive.
	if by != r.released {
		r.lowAbove = max(r.lowAbove, by)
	}
	// The key has changed since the calls chose to write nothing, and others may have joined them. A distant
	// proposer would spend all its low ballots behind the near ones, so it first lets the calls decide again.
	if r.onlyNoOp && by > r.released && !r.returnedToHigh {
		r.onlyNoOp = false
		r.returnedToHigh = true
	}
}

// noteStep takes in how a batch goes on when its calls have decided.
func (r *retryState) noteStep(b *batch, step paxos.BatchStep) {
	r.onlyNoOp = false
	switch step {
	case paxos.BatchAbandon:
		r.hadCancelledBatch = true
	case paxos.BatchRetryHigh:
		r.lowBallots = maxLowBallots
	case paxos.BatchRetryLonger:
		r.lengthenLease(b)
	case paxos.BatchRetryLow:
		r.onlyNoOp = b.replace == nil
		r.lowAbove = max(r.lowAbove, b.found.Max().Stamp)
		r.released = b.Ballot
	}
}

// lengthenLease has the next ballot ask for twice the lease of b.
func (r *retryState) lengthenLease(b *batch) { r.lease = min(2*b.Lease, paxos.MaxLease) }

// noteLostAccept takes the time of an accept that was outbid. If syncs take longer than a lease, two proposers outbid each
// other for ever. So a queue that loses a slow accept again leaves its rival the time for one. TestSimReadBesideASlowTouch stages this:
//
//  1. The owners sync the record of ballot 10. Meanwhile its lease ends, and they promise ballot 20.
//  2. The proposer of ballot 10 learns that it has lost, and prepares ballot 30 at once.
//  3. The owners are still syncing the record of ballot 20, whose lease ends likewise.
func (r *retryState) noteLostAccept(took time.Duration) {
	if took <= slowAccept {
		return
	}
	r.slowLosses++
	if r.slowLosses > 1 {
		r.yield = took
	}
}

// notePreempted counts a ballot that has failed. A low one is expected to.
func (p *ballotPhase) notePreempted(b *batch) {
	p.coord.Counts.Outbid.Add(1)
	if !b.isLowBallot {
		p.queue.failed++
	}
}
