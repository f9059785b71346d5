package coord

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A plainWrite is what a plain write carries from one attempt to the next. paxos.WriteFacts.Next decides what it does.
type plainWrite struct {
	state   paxos.WriteState
	tried   bool // owners may have it already
	remakes int

	// These begin anew with each dot.
	sent          replica.Record // zero until it is stamped
	metBallot     bool           // a ballot has stood against it
	parentReports *parentReports // what the owners have told of it, or nil
	held          vclock.Set     // what the key held at the last inquiry

	// heard are the owners, by UID, that have answered an earlier attempt in the epoch heardEpoch. The
	// write is stamped above all that they held then, or concurrent with it. What supersedes it there now
	// has come since the call began, and needs no order with it (rule: superseded).
	heard      []uint64
	heardEpoch uint64
}

// putPlain sends a plain write until it is acknowledged under one dot.
func (c *Coordinator) putPlain(ctx context.Context, w *Write) (none vclock.Version, err error) {
	f := w.failure()
	v, deadline, err := c.beginCall(ctx)
	if w.tried && errs.Is(err, errs.NotReady) { // It began in a batch.
		v, err = c.cluster.FinishingView()
	}
	for attempt := 0; attempt < MaxAttempts+2*len(w.heard); attempt++ {
		if err != nil {
			return none, f.Because(err)
		}
		if w.state == paxos.Inquiring {
			step, failed := c.readWriteOutcome(ctx, w, &f)
			if failed != nil {
				return none, failed
			}
			if step.Ends() {
				return c.finishPlainWrite(ctx, w, step, &f, deadline)
			}
			c.applyWriteStep(w, step)
		}

		out, failed := c.sendPlain(ctx, v, w, &f, deadline)
		if failed != nil {
			return none, failed
		}
		step := c.stepAfterSend(w, &out, v.Number, out.epoch > v.Number || out.ownerReconnected)
		switch {
		case step == paxos.WriteFail:
			return none, f.Because(WaitError(ctx, out.Verdict))
		case step.Ends():
			return c.finishPlainWrite(ctx, w, step, &f, deadline)
		case step == paxos.WriteFollowEpoch:
			v, err = c.viewAtEpoch(ctx, out.epoch, deadline)
		default:
			v, err = c.cluster.FinishingView()
		}
	}
	return none, f.Because(fmt.Errorf("%w: its owners changed %d times in a row", errs.Timeout, MaxAttempts))
}

// sendPlain is one attempt at the owners. It fails only if nothing could be sent.
func (c *Coordinator) sendPlain(ctx context.Context, v *cluster.View, w *Write, f *Failure, deadline time.Time) (out writeResult, err error) {
	var targetBuf targetBuffer
	targets, need, err := chooseTargets(v, v.Partition(bytesOf(w.Key)), f, targetBuf[:0])
	if err == nil && v.AnyFull && w.Op != OpDelete {
		err = c.checkFreeSpace(targets, need, f)
	}
	if err != nil {
		return out, err
	}
	var heard uint64
	if w.heardEpoch == v.Number {
		heard = maskOfUIDs(targets, w.heard)
	}
	if err := c.stampPlain(ctx, w, chooseRetryClass(respectsBallots(f, targets), need.Met(heard)), deadline); err != nil {
		return out, f.Because(err)
	}
	call := c.writes.Get()
	if call == nil {
		return out, f.Because(errTooManyWrites)
	}
	switch {
	case w.state == paxos.Tracing: // Every objection is to be told.
		heard = 0
	case paxos.FinalityOf(w.sent.Dot) == paxos.Final:
		heard = math.MaxUint64
	}
	call.heard = heard
	call.earlier = w.parentReports
	out = call.send(ctx, v, &replica.Request{Key: bytesOf(w.Key), Record: w.sent}, targets, need, f, deadline)
	out.ballotAbove = out.Verdict == replica.Restamp && c.hasBallotAbove(w, f, targets)
	return out, nil
}

// hasBallotAbove reports whether this node has promised a ballot above a write that is ordered with strong
// calls. Its own answer to the write may be from before that ballot, which may have been built on the write.
func (c *Coordinator) hasBallotAbove(w *Write, f *Failure, targets []cluster.Target) bool {
	return respectsBallots(f, targets) && c.store.Ballots.Contests(ring.Token(w.Key), w.sent.Dot)
}

// stepAfterSend decides what follows an attempt in an epoch, alone or in a batch, and prepares the next attempt.
func (c *Coordinator) stepAfterSend(w *Write, out *writeResult, epoch uint64, otherOwners bool) paxos.WriteStep {
	w.parentReports = out.parentReports
	facts := w.facts()
	facts.Verdict = out.Verdict
	facts.OtherOwners = otherOwners
	facts.Outbid = out.preempted
	facts.BallotAbove = out.ballotAbove
	facts.InOrder = out.inOrder
	facts.InDoubt = out.mayHaveBeenRead

	step := facts.Next()
	switch step {
	case paxos.WriteRestamp:
		c.resetForNewTimestamp(w, out.newer, out.heard, epoch)
	case paxos.WriteResend:
		w.noteHeard(out.heard, epoch)
	case paxos.WriteInquire:
		w.metBallot = w.metBallot || out.preempted || out.ballotAbove
	}
	c.applyWriteStep(w, step)
	return step
}

// readWriteOutcome reads the key, to find out what has become of a write that a ballot has outbid, or that a silent owner
// may have. If it were simply stamped again, the release of a lock could remove the next holder too.
func (c *Coordinator) readWriteOutcome(ctx context.Context, w *Write, f *Failure) (paxos.WriteStep, error) {
	f.Unknown = true
	got, err := c.Read(ctx, w.Key, Quorum)
	if err != nil {
		return paxos.WriteFail, f.Because(failureKind(err))
	}
	w.held, err = got.Set()
	if err != nil {
		return paxos.WriteFail, f.Because(err)
	}
	facts := w.facts()
	facts.Covered = w.held.Contains(w.sent.Dot)
	if facts.Covered {
		facts.Fate = (&paxos.Found{Set: w.held}).FateOfPlain(w.sent.Dot)
	}
	return facts.Next(), nil
}

// facts gives what the write knows from its attempts so far.
func (w *plainWrite) facts() paxos.WriteFacts {
	facts := paxos.WriteFacts{State: w.state, MetBallot: w.metBallot, Remakes: w.remakes}
	if w.parentReports != nil {
		facts.Use = w.parentReports.verdict
	}
	return facts
}

// applyWriteStep puts a write into the state that a step leads to.
func (c *Coordinator) applyWriteStep(w *Write, step paxos.WriteStep) {
	switch step {
	case paxos.WriteResend, paxos.WriteRestamp:
		w.state = paxos.Sending
	case paxos.WriteRemake:
		w.state = paxos.Sending
		w.remakes++
		c.resetForNewTimestamp(w, w.held.Max(), nil, w.heardEpoch)
	case paxos.WriteInquire:
		w.state = paxos.Inquiring
	case paxos.WriteTrace:
		w.state = paxos.Tracing
	}
}

// finishPlainWrite ends a call whose write has been acknowledged, or has met a ballot.
func (c *Coordinator) finishPlainWrite(ctx context.Context, w *Write, step paxos.WriteStep, f *Failure, deadline time.Time) (vclock.Version, error) {
	switch step {
	case paxos.WriteAcknowledge:
		return PlainVersion(w.sent.Dot), nil
	case paxos.WriteSpread:
		return PlainVersion(w.sent.Dot), c.replicateBeyondMajority(ctx, f, w.held, deadline)
	case paxos.WritePropose:
		return c.proposePlain(ctx, w, f, deadline)
	}
	return vclock.Version{}, f.Because(errOutcomeUnknown)
}

// proposePlain makes a plain write under a ballot above what has superseded it.
func (c *Coordinator) proposePlain(ctx context.Context, w *Write, f *Failure, deadline time.Time) (vclock.Version, error) {
	value := paxos.Value{Sibling: vclock.Sibling{Tombstone: w.sent.Tombstone, Deadline: w.sent.Deadline, Value: w.sent.Value}}
	call := c.newStrongCall(ctx, w.Op, w.Key, w.Level, deadline)
	call.failure.Unknown = f.Unknown
	call.above = w.held.Max().Stamp
	call.blind = true
	call.decide = func(*paxos.Found, time.Time) (callDecision, error) { return callDecision{write: &value}, nil }
	out, err := call.run()
	if err != nil {
		return vclock.Version{}, err
	}
	return paxos.VersionOf(*out.wrote), nil
}

// PlainVersion is the version of a plain write, which has seen all that is stamped below it.
func PlainVersion(d vclock.Dot) vclock.Version { return vclock.Version{Past: vclock.History{Floor: d}} }

// chooseRetryClass is that of a write which is stamped now. heardEnough says that as many owners as its level needs
// have told what it must be above.
func chooseRetryClass(atMajority, heardEnough bool) paxos.Finality {
	switch {
	case !atMajority:
		return paxos.Low
	case heardEnough:
		return paxos.Final
	}
	return paxos.Tentative
}

// stampPlain gives a plain write its dot, unless it has one (rule: one-dot).
func (c *Coordinator) stampPlain(ctx context.Context, w *Write, class paxos.Finality, deadline time.Time) error {
	if w.sent.Found() {
		return nil
	}
	stamp, err := c.newTimestamp(ctx, w.above.Stamp, deadline)
	if err == nil {
		dot := vclock.Dot{Stamp: stamp, Actor: c.store.Self.PlainActor(class)}
		w.sent = replica.Record{Dot: dot, Tombstone: w.Op == OpDelete, Deadline: c.expiryDeadline(&w.Options), Value: w.Value}
	}
	return err
}

// resetForNewTimestamp has the next attempt go above the newest write that the owners in heard hold in an epoch.
// One of them is new each time, so a write is not overtaken for ever (rule: superseded).
func (c *Coordinator) resetForNewTimestamp(w *Write, newer vclock.Dot, heard []uint64, epoch uint64) {
	if invariants.Enabled {
		c.checkNotBuiltOn(w, newer)
	}
	c.Counts.Restamps.Add(1)
	w.noteHeard(heard, epoch)
	w.above = newer
	w.sent = replica.Record{}
	w.metBallot = false
	w.parentReports = nil
	w.held = vclock.Set{}
}

func (w *plainWrite) noteHeard(heard []uint64, epoch uint64) {
	if w.heardEpoch != epoch {
		w.heard = nil
		w.heardEpoch = epoch
	}
	for _, uid := range heard {
		if !slices.Contains(w.heard, uid) {
			w.heard = append(w.heard, uid)
		}
	}
}
