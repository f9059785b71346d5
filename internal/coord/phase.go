package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
)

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
	f.Op, f.Level, f.Unknown = c.failure.Op, c.failure.Level, c.failure.Unknown
	if f.Kind == errs.Partial && f.Cause != nil { // Because has moved the kind there, for another call's outcome
		f.Kind, f.Cause = f.Cause, nil
	}
	return f.Because(f.Kind)
}
