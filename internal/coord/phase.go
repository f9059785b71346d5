package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
)

// A paxosPhaseRunner holds the context and deadline for running one Paxos prepare or accept on behalf of queued calls.
//
// If several calls share the phase, it uses their latest deadline (rule: shared-batch).
// TestSimBusyKeyRecoversFromAPause shows what would happen with the oldest call's deadline:
//
//  1. Owners B and C are frozen for a while, and the calls at A queue up.
//  2. When they resume, the oldest call has less than a round trip left, so its prepare times out.
//  3. By then the next call is just as old. Every prepare times out, and the queue never gets shorter.
type paxosPhaseRunner struct {
	coord    *Coordinator
	queue    *strongCallQueue
	ctx      context.Context
	deadline time.Time
	failure  *QuorumFailure
}

// runPrepareOrAccept runs the next Paxos phase for a batch of calls on one key. If c is the only call, the phase
// runs on its goroutine. Otherwise it gets its own goroutine, so that it continues for the other calls if c times
// out.
func (c *strongCall) runPrepareOrAccept(b *paxosBatch) error {
	q := c.queue
	c.shard().Lock()
	if len(q.calls) == 1 || !defences.SharedBatch.On() {
		c.shard().Unlock()
		alone := paxosPhaseRunner{c.coord, q, c.ctx, c.deadline, &c.failure}
		return alone.run(b)
	}
	ctx, cancel := context.WithCancel(c.coord.life.Context())
	p := &paxosPhaseRunner{c.coord, q, ctx, c.deadline, &QuorumFailure{Op: c.failure.Op, Key: q.key, Level: Quorum}}
	for _, call := range q.calls {
		p.failure.Unknown = p.failure.Unknown || call.failure.Unknown
		if call.deadline.After(p.deadline) {
			p.deadline = call.deadline
		}
	}
	q.active = nil
	q.cancel = cancel
	c.shard().Unlock()

	c.coord.life.Go(func() {
		defer cancel()
		p.wakeNextCall(b, p.run(b))
	})
	return nil
}

// run performs the accept if b is already prepared, and otherwise the prepare.
func (p *paxosPhaseRunner) run(b *paxosBatch) error {
	if p.queue.batch == b {
		return p.proposeOrAbandonBatch(b)
	}
	return p.beginBatch(b)
}

// wakeNextCall wakes the next queued call after a prepare or accept has finished on a background goroutine. If
// the phase failed, that call gets the error and the others retry. Timeouts are not passed on, because each call
// has its own deadline.
func (p *paxosPhaseRunner) wakeNextCall(b *paxosBatch, err error) {
	q := p.queue
	p.shard().Lock()
	q.cancel = nil
	abandoned := q.batch
	if len(q.calls) > 0 {
		abandoned = nil
		first := q.nextActiveCallLocked()
		if slices.Contains(b.calls, first) && !errs.IsAny(err, errs.Timeout) {
			first.phaseErr = err
		}
		q.setActiveCallLocked(first)
	}
	p.shard().Unlock()
	if abandoned != nil {
		p.coord.releaseBallot(&abandoned.ballot)
	}
}

// errorFromBatchFailure converts the error of a prepare or accept that several calls shared into an error with this
// call's operation, level and outcome.
func (c *strongCall) errorFromBatchFailure(err error) error {
	if err == errPossiblyPurged {
		return err
	}
	shared, ok := err.(*QuorumFailure)
	if !ok {
		return c.failure.ErrorWithCause(err)
	}
	f := *shared
	f.Op = c.failure.Op
	f.Level = c.failure.Level
	f.Unknown = c.failure.Unknown
	if f.Kind == errs.Partial && f.Cause != nil {
		// Replace errs.Partial with its cause. Partial says that some call in the batch may have been applied, but
		// that may have been a different call.
		f.Kind = f.Cause
		f.Cause = nil
	}
	return f.ErrorWithCause(f.Kind)
}
