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
	// firstHold is how long a ballot holds its key at the owners, and so the longest that others wait
	// for a proposer that has died. It doubles each time that a line turns out to need longer.
	firstHold = 100 * time.Millisecond
	// A round takes no further calls once it has lasted boardingTime, or they have written roundBytes.
	boardingTime, roundBytes = firstHold / 4, 4 << 20
	// maxLead bounds how far a ballot is stamped ahead of its arrival. A line that plain writes keep
	// overtaking takes a lead, to get above those that are on their way.
	maxLead = 50 * time.Millisecond
	// maxPause bounds the pause between the ballots of a line that keeps failing.
	maxPause = 50 * time.Millisecond
	// maxLowBallots is how many low ballots a line tries before it takes one of the present time. Each
	// refusal names a promise, of which there may be one for the horizon and one for each owner.
	maxLowBallots = 6
)

// A round is one ballot that is promised, and the calls that share it.
type round struct {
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

	batch   paxos.Batch
	last    *vclock.Set // the batch's last write, as its author has it
	bytes   int
	expire  bool
	replace *vclock.Set

	// insists says that the round goes on although a call leaves whose write it has. That call then ends as
	// unknown. Otherwise the round is void, and the call is not applied. A round insists after one that was
	// void, or a line whose oldest calls keep running out of time would never send anything.
	insists bool
	// void says that the round must not be sent, and sent that it has been. The lock of the lines guards them.
	void, sent bool
}

// retries are what a line knows of its ballots since the last one that was chosen.
//
// A seal gives an old value a new dot, and so would supersede writes at a low level that it has not seen.
// So a round that writes nothing takes the lowest ballot that the owners allow (rule: low-seal).
type retries struct {
	failed int
	hold   time.Duration
	above  uint64        // the next ballot must be above this stamp
	trip   time.Duration // the quickest prepare so far

	// way is how long a prepare takes to the owners, once other writes or ballots have come first. These are
	// stamped near the owners meanwhile, so without a lead a distant proposer would always be too late.
	way time.Duration

	voided bool // a round was given up for a call that had left, or was late

	onlySeals bool // the last round had nothing to write
	lows      int
	lowAbove  uint64 // the next low ballot must be above this stamp
	released  uint64 // the ballot that was given up for a low one
	// lookedAgain says that the line has once gone back from low ballots to one of the present time.
	lookedAgain bool
}

// noteRefusal takes the promise or the record that has stood against a prepare, or 0.
func (l *retries) noteRefusal(by uint64) {
	l.above = max(l.above, by)
	// A low ballot need not go above the line's own, whose release has yet to arrive.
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

// advance does the next step of the line's work. The call has the turn.
func (c *strongCall) advance() error {
	if err := c.fault; err != nil {
		c.fault = nil
		return c.own(err)
	}
	l := c.line
	r := l.round
	if r == nil {
		return c.lead(&round{}, (*phase).beginRound)
	}
	c.lines.Lock()
	next := r.nextLocked()
	if next != nil && next != c {
		l.handOverLocked(next)
	}
	c.lines.Unlock()
	switch next {
	case nil:
		return c.lead(r, (*phase).endRound)
	case c:
		return c.decideIn(r)
	}
	return nil
}

// nextLocked gives the call that is to decide next, or nil if the round is to end.
func (r *round) nextLocked() *strongCall {
	for ; r.next < len(r.calls) && !r.void; r.next++ {
		c := r.calls[r.next]
		full := r.next > 0 && (r.bytes > roundBytes || run.Since(r.began) > boardingTime)
		if c.line != nil && (!full || c.proposal.InDoubt()) {
			return c
		}
	}
	return nil
}

// boarding gives the oldest call of the line, and those that can share a ballot with it.
func (p *phase) boarding() (calls []*strongCall) {
	p.lines.Lock()
	defer p.lines.Unlock()
	for _, c := range p.line.calls {
		first := p.line.calls[0]
		if (c.settles == nil) != (first.settles == nil) {
			continue
		}
		// A call with a longer hold has a slow function, which would keep the others waiting.
		slow := c != first && c.hold != firstHold
		if slow || len(calls) == paxos.MaxBatch {
			break
		}
		c.boarded = len(p.line.calls) > 1
		calls = append(calls, c)
	}
	return calls
}

// beginRound has a ballot promised for the calls that board.
func (p *phase) beginRound(r *round) error {
	l := p.line
	if err := p.backOff(); err != nil {
		return err
	}
	r.calls = p.boarding()
	if len(r.calls) == 0 { // all have left
		return nil
	}
	p.chooseBallot(r)
	err := p.getPromises(r)
	if err == errOutbid {
		p.noteOutbid(r)
		return nil
	}
	if err != nil {
		return err
	}
	if r.low && !r.found.Chosen {
		p.findLowWrites(p.ctx, &r.ballot, &r.found, p.deadline)
	}
	r.insists = l.voided
	r.began, r.now = run.Now(), p.cluster.AgreedTime()
	if err := p.cluster.CheckTime(); err != nil { // The clocks may have lost their majority during the prepare.
		p.release(&r.ballot)
		return p.failure.Because(err)
	}
	r.calls = r.calls[:min(len(r.calls), max(r.found.Room(), 1))]
	// Another proposer's call may have begun by a slower clock, and its stamps be as far behind.
	r.batch = paxos.NewBatch(r.found, p.store.Self.Actor, p.store.Clock.In(-p.life.MaxRequest-2*p.life.MaxClockOffset))
	p.lines.Lock()
	l.round = r
	p.lines.Unlock()
	return nil
}

// getPromises prepares the round's ballot, and notes in the line what its next ballot must know.
func (p *phase) getPromises(r *round) (err error) {
	l := p.line
	p.Counts.Ballots.Add(1)
	asked := run.Now()
	r.found, err = p.prepare(p.ctx, &r.ballot, p.failure, p.deadline)
	took := run.Since(asked)
	if err == nil && (l.trip == 0 || took < l.trip) {
		l.trip = took
	}

	writesAtPresentTime := !r.reads && !r.low && !r.leads
	furthest := cluster.LongestRoundTrip(r.targets)
	switch {
	case err == nil && writesAtPresentTime && r.amongPlainWrites(l.trip):
		p.release(&r.ballot)
		err = errOutbid
		l.way = furthest / 2
	case r.refusedBy != 0: // A proposer with a near majority needs no lead.
		l.way = max(l.way, min(took, furthest)/2)
	}
	l.busy = true
	l.above = max(l.above, r.Ballot)
	l.noteRefusal(r.refusedBy)
	return err
}

// amongPlainWrites reports whether a plain write was stamped within about a round trip of the ballot. Others
// are then likely to be on their way above it. They would overtake the round's record, and wipe out what
// tells its calls whether they have taken effect. A round of reads has nothing to lose by that.
func (r *round) amongPlainWrites(trip time.Duration) bool {
	last := r.found.Max()
	return r.found.IsPlain() && !last.Strong() && vclock.StampTime(r.Ballot).Sub(vclock.StampTime(last.Stamp)) < 2*trip
}

// backOff pauses a line whose ballots keep failing. It fails if the call has no time for another one.
func (p *phase) backOff() error {
	if failed := p.line.failed; failed >= 3 {
		longest := min(time.Millisecond<<min(failed-3, 16), maxPause)
		_ = run.Pause(p.ctx, time.Duration(p.draw()%uint64(longest))) // the context is judged below
	}
	if hasTime(p.ctx, p.deadline) {
		return nil
	}
	if p.line.failed > 0 {
		p.failure.Cause = errOutbid
	}
	return p.failure.Because(cmp.Or(run.Ended(p.ctx), errs.Timeout))
}

// chooseBallot fills in the prepare of a round. Ballots need not be issued by this node's clock, since the
// owners promise none twice. So a node whose own stamps are wrong can propose too.
func (p *phase) chooseBallot(r *round) {
	l, key := p.line, p.failure.Key
	reads, inDoubt := true, false
	var above uint64
	p.lines.Lock()
	for _, call := range r.calls {
		reads = reads && call.reads
		inDoubt = inDoubt || call.proposal.InDoubt()
		above = max(above, call.above)
	}
	hold := min(max(l.hold, r.calls[0].hold), paxos.MaxHold)
	p.lines.Unlock()
	r.Prepare = paxos.Prepare{Key: key, Token: ring.Token(key), ID: p.draw(), Hold: hold}
	r.asksAll = l.busy || p.store.Ballots.Contests(r.Token, vclock.Dot{})
	r.reads = reads
	writesNothing := (reads || l.onlySeals) && !inDoubt
	r.low = writesNothing && l.lows < maxLowBallots && defences.LowSeals

	// The random skip keeps two proposers that were refused for the same ballot from meeting again.
	switch known := max(p.store.Clock.Sent(), l.above, above); {
	case r.low:
		l.lows++
		r.Ballot = paxos.BallotAbove(max(l.lowAbove, above), 1+p.draw()%8)
	case l.failed == 0:
		r.Ballot = paxos.BallotAbove(known, 0)
	default:
		r.leads = l.trip > 0 || l.failed > 1
		lead := min(time.Millisecond<<min(l.failed, 16)/4+2*l.trip, maxLead, p.life.MaxClockOffset/4)
		lead = min(lead+l.way, p.life.MaxClockOffset/2)
		r.Ballot = paxos.BallotAbove(max(known, p.store.Clock.Ahead(lead)), p.draw()%8)
	}
}

// draw gives a number that no other call on any node is likely to give.
func (c *Coordinator) draw() uint64 { return run.Mix(c.store.Self.Actor + c.draws.Add(1)) }

// noteOutbid counts a ballot that has failed. A low one is expected to.
func (p *phase) noteOutbid(r *round) {
	p.Counts.Outbid.Add(1)
	if !r.low {
		p.line.failed++
	}
}

// resolveDispute has a read find out whether a value was deleted, and repair. The call leaves the line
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

// decideIn makes the call's decision a part of the round.
func (c *strongCall) decideIn(r *round) error {
	r.next++
	r.batch.Next(len(r.calls) - r.next)
	d, err := c.resolve(r)
	switch {
	case err != nil:
		return err
	case c.ctx.Err() != nil || run.Since(c.deadline) > 0:
		return c.failure.Because(cmp.Or(run.Ended(c.ctx), errs.Timeout))
	case c.line == nil: // Its function was slow, and the others have gone on.
		return nil
	}
	c.decided = r
	c.out.held = r.batch.Set
	c.out.horizon = r.found.Horizon
	c.out.answer = d.answer
	// An earlier call was shown the delete of an expired value, under the ballot's own stamp. A write would be
	// sent in its place with the same version, which that caller could then name without having seen the write.
	displacesExpiry := r.expire && d.write != nil && defences.SentExpiry
	switch {
	case d.postpone, displacesExpiry:
		c.out.postponed = true
	case d.write != nil:
		c.out.wrote = r.write(*d.write)
	case d.renew != nil:
		r.write(*d.renew)
	case d.expire && r.batch.Wrote():
		c.out.held = *r.write(deletion)
	case d.expire:
		r.expire, c.out.held = true, r.found.Expire()
	case d.replace != nil:
		r.replace = d.replace
		r.batch.Set = *d.replace
	}
	return nil
}

func (r *round) write(v paxos.Value) *vclock.Set {
	set := r.batch.Write(v)
	r.last, r.bytes = &set, r.bytes+len(v.Value)
	return r.last
}

// endRound has the decisions of a round chosen, or gives the round up.
func (p *phase) endRound(r *round) error {
	l := p.line
	record, step := p.conclude(r)
	failure := *p.failure
	failure.Unknown = false
	var err error
	if step.Sends() {
		err = p.accept(p.ctx, &r.ballot, r.toSend(record), &failure, p.deadline)
		if err == nil {
			p.trim(r, record)
		}
	} else {
		p.release(&r.ballot)
	}
	if err == errOutbid {
		p.noteOutbid(r)
		l.hold = min(2*r.Hold, paxos.MaxHold)
	}

	p.lines.Lock()
	defer p.lines.Unlock()
	l.round = nil
	switch {
	case step.Retries():
		return nil
	case err == nil:
		l.retries = retries{}
		r.endCallsLocked(l, record)
		return nil
	}
	r.noteNotChosenLocked(l, failure.Unknown)
	if err == errOutbid {
		return nil
	}
	failure.Unknown = p.failure.Unknown // What may have been stored need not be this call's write.
	return failure.Because(err)
}

// noteNotChosenLocked tells the calls whose writes were in the round's record what may have become of them.
func (r *round) noteNotChosenLocked(l *line, mayBeStored bool) {
	// A causal write that has overtaken the record leaves it beside itself, where it can still be seen.
	neverSeen := r.overtaken && (len(r.found.Siblings) == 0 || r.found.IsPlain())
	for _, call := range r.calls {
		tookPart := call.line == l && call.decided == r
		if !tookPart || call.out.wrote == nil || !r.batch.Wrote() {
			continue
		}
		if neverSeen {
			call.proposal.Overtaken()
		}
		call.failure.Unknown = call.failure.Unknown || mayBeStored
	}
}

// toSend is the record with the siblings that stay beside it until it is chosen, unless no owner would take so much.
func (r *round) toSend(record vclock.Set) vclock.Set {
	whole := r.found.Beside(record)
	if len(whole.Siblings) > len(record.Siblings) && len(replica.FromSet(whole).Value) > store.MaxRecordBytes {
		return record
	}
	return whole
}

// trim takes the siblings away that a record has left beside it, now that it is chosen. If that fails they
// stay like those of writes at a low level that the ballot has missed.
func (p *phase) trim(r *round, record vclock.Set) {
	if len(r.toSend(record).Siblings) > len(record.Siblings) {
		_ = p.copyTo(p.ctx, &Failure{Op: OpUpdate, Key: r.Key, Level: Quorum, Unknown: true}, record, p.deadline)
	}
}

// conclude decides how a round goes on, and gives what the key holds if it is chosen. The writes of its calls
// are in doubt from now on, if they are to be sent.
func (p *phase) conclude(r *round) (record vclock.Set, step paxos.RoundStep) {
	if r.replace != nil {
		r.found.Replace(*r.replace)
	}
	if r.batch.Wrote() {
		*r.last = r.batch.Record()
	}
	l, found := p.line, r.found
	p.lines.Lock()
	defer p.lines.Unlock()
	l.onlySeals = false
	step = r.factsLocked(l).Next()
	switch step {
	case paxos.RoundAbandon:
		l.voided = true
	case paxos.RoundRetryHigh:
		l.lows = maxLowBallots
	case paxos.RoundRetryLonger:
		l.hold = min(2*r.Hold, paxos.MaxHold)
	case paxos.RoundRetryLow:
		l.onlySeals = r.replace == nil
		l.lowAbove = max(l.lowAbove, found.Max().Stamp)
		l.released = r.Ballot
	case paxos.RoundAnswer:
		record = found.Set
	case paxos.RoundSendWrites:
		r.sendWritesLocked(l)
		record = *r.last
	case paxos.RoundSendExpiry:
		record = found.Expire()
	case paxos.RoundSendSeal:
		p.Counts.Seals.Add(1)
		record = found.Seal()
	}
	return record, step
}

// factsLocked sums up a round, and the calls of the line that have decided in it.
func (r *round) factsLocked(l *line) paxos.RoundFacts {
	facts := paxos.RoundFacts{
		Writes:   r.batch.Wrote(),
		Low:      r.low,
		Lapsed:   run.Since(r.began) > r.Hold,
		Settled:  !r.expire && r.replace == nil,
		Sealable: r.found.Sealable(),
		Expires:  r.expire,
	}
	var inDoubt, someLate, someAwait bool
	for _, call := range l.calls {
		if call.decided != r {
			continue
		}
		facts.Settled = facts.Settled && call.proposal.NeedsNoSeal(&r.found, call.final)
		inDoubt = inDoubt || call.proposal.InDoubt()
		if run.Since(call.deadline) > 0 {
			someLate = true
		} else {
			someAwait = true
		}
	}
	facts.Void = r.void || !someAwait || (someLate && !r.insists)
	facts.MaySealLow = !inDoubt && r.replace == nil && l.lows < maxLowBallots && defences.LowSeals
	return facts
}

// sendWritesLocked notes that the round's record goes out. A header has only the last receipt of each node.
// So a call whose earlier write the round has found must look for this ballot's receipt from now on, and a
// call that is in doubt but has not taken part can no longer rely on receipts.
func (r *round) sendWritesLocked(l *line) {
	r.sent = true
	for _, call := range l.calls {
		switch {
		case call.decided != r:
			call.proposal.Interrupt()
		case call.out.wrote != nil:
			call.noteSent(r.Ballot)
		}
	}
}

// endCallsLocked ends the calls of a round that is chosen. The holder, if any, leaves last, and so hands the turn to
// a call that is still waiting.
func (r *round) endCallsLocked(l *line, record vclock.Set) {
	holder := l.holder
	for _, call := range r.calls {
		if call.line != l || call.decided != r {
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
		if call != holder {
			call.leaveLocked()
			call.turn.Set()
		}
	}
	if holder != nil && holder.ended {
		holder.leaveLocked()
	}
}

// A phase is the prepare or the accept of a round, while it waits for the owners.
//
// A round belongs to none of its calls. If it ran under the deadline of one, a line whose oldest call
// has less than a round trip left would give up every prepare, and never get shorter.
type phase struct {
	*Coordinator
	line     *line
	ctx      context.Context
	deadline time.Time
	failure  *Failure
}

// lead carries out a phase of a round. A call that is alone in its line does that itself. Otherwise a
// goroutine takes the turn, and goes on for as long as any call of the line waits.
func (c *strongCall) lead(r *round, work func(*phase, *round) error) error {
	l := c.line
	c.lines.Lock()
	if len(l.calls) == 1 || !defences.SharedPhases {
		c.lines.Unlock()
		return work(&phase{c.Coordinator, l, c.ctx, c.deadline, &c.failure}, r)
	}
	ctx, cancel := context.WithCancel(c.life.Context())
	p := &phase{c.Coordinator, l, ctx, c.deadline, &Failure{Op: c.failure.Op, Key: l.key, Level: Quorum}}
	for _, call := range l.calls {
		p.failure.Unknown = p.failure.Unknown || call.failure.Unknown
		if call.deadline.After(p.deadline) {
			p.deadline = call.deadline
		}
	}
	l.holder, l.cancel = nil, cancel
	c.lines.Unlock()

	c.life.Go(func() {
		defer cancel()
		p.handBack(r, work(p, r))
	})
	return nil
}

// handBack gives the turn to the oldest call. If the phase has failed, that call ends with its error, and
// the others try again. Time is not up for a call that is still there.
func (p *phase) handBack(r *round, err error) {
	l := p.line
	p.lines.Lock()
	l.cancel = nil
	abandoned := l.round
	if len(l.calls) > 0 {
		abandoned = nil
		first := l.calls[0]
		if slices.Contains(r.calls, first) && !errs.Is(err, errs.Timeout) {
			first.fault = err
		}
		l.handOverLocked(first)
	}
	p.lines.Unlock()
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
