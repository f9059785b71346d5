package resp

import (
	"context"
	"time"
)

// deadlineGranularity is the time within which commands that begin get the same deadline.
const deadlineGranularity = 10 * time.Millisecond

// A sharedDeadline spares each command a timer and a context of its own.
type sharedDeadline struct {
	began time.Time
	ctx   context.Context
	// cancel is never called, since nobody knows when the last command is over. The timer or Close ends ctx.
	cancel context.CancelFunc
}

// commandContext gives the context of a command that begins now. It ends after s.timeout, or up to deadlineGranularity sooner.
func (s *Server) commandContext() context.Context {
	if d := s.deadline.Load(); d != nil && time.Since(d.began) < deadlineGranularity {
		return d.ctx
	}
	d := &sharedDeadline{began: time.Now()}
	d.ctx, d.cancel = context.WithDeadline(s.ctx, d.began.Add(s.timeout))
	s.deadline.Store(d)
	return d.ctx
}
