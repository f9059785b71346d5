package resp

import (
	"context"
	"time"
)

// deadlineGranularity is the interval within which newly started commands share one deadline.
const deadlineGranularity = 10 * time.Millisecond

// A sharedDeadline is a context that many commands share, to avoid a timer and a context per command.
type sharedDeadline struct {
	began time.Time
	ctx   context.Context
	// cancel is never called, because nothing tracks when the last command finishes. The deadline or Server.Close
	// ends ctx.
	cancel context.CancelFunc
}

// commandContext returns the context for a command that starts now. It expires after s.timeout, or up to
// deadlineGranularity sooner.
func (s *Server) commandContext() context.Context {
	if d := s.deadline.Load(); d != nil && time.Since(d.began) < deadlineGranularity {
		return d.ctx
	}
	d := &sharedDeadline{began: time.Now()}
	d.ctx, d.cancel = context.WithDeadline(s.ctx, d.began.Add(s.timeout))
	s.deadline.Store(d)
	return d.ctx
}
