package resp

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

// This file keeps clients from sending again what has taken effect. They do so in three ways:
//
//   - go-redis repeats a whole pipeline whose first reply is TRYAGAIN. The cluster clients of
//     ioredis and redis-py repeat that command alone, but after the writes that followed it.
//   - Most repeat a pipeline, or all that has no reply, when the connection ends.
//   - go-redis and redis-py do the same when a reply takes too long.

const (
	// tryAgain and rejected both say that nothing happened, but no client acts on the second by
	// itself. They have one length, so that one can take the place of the other in the output.
	tryAgain, rejected = "TRYAGAIN", "REJECTED"
	// followWait is how long the rest of a pipeline may be behind its beginning.
	followWait = 5 * time.Millisecond
	// minTimeout is below the 3 s after which many versions of go-redis give up and repeat.
	minTimeout = 2500 * time.Millisecond
)

var (
	errOverdue = fmt.Errorf("%w: an earlier command on this connection has run out of time, so this one was not begun", kvstore.ErrOverloaded)
	errClosing = fmt.Errorf("%w: the server is closing", kvstore.ErrNotReady)
)

// timeoutFor gives the time for one command. It is minTimeout at a node with the default MaxRequest.
func timeoutFor(s kvstore.Settings) time.Duration { return max(minTimeout, s.MaxRequest/4) }

// begin gives a command its time, or says why it must not start. end must follow either way.
func (r *request) begin() error {
	if !r.cmd.keyed() {
		r.ctx = r.conn.server.ctx
		return nil
	}
	// The deadline comes first: it ends the command if the process stands still after the check.
	r.ctx = r.server.commandContext()
	switch {
	case r.cmd.has(writes) && bridge.Late(r.socket):
		return bridge.ErrLate
	case r.overdue.Load():
		return errOverdue
	case r.ctx.Err() == context.Canceled:
		return errClosing
	}
	return nil
}

// end follows begin. When a command has run out of time, those that arrived with it are not begun,
// since their timeouts would add up.
func (r *request) end(failed bool) {
	r.releaseValues()
	if deadline, limited := r.ctx.Deadline(); failed && limited && !time.Now().Before(deadline) {
		r.overdue.Store(true)
	}
}

// invitations are the TRYAGAIN replies in a connection's output. One is sent only if repeating its
// command, or its whole pipeline, would neither repeat nor overtake another command.
type invitations struct {
	at     []int // in conn.out
	writes bool  // one of them is to a write
}

// noteReply is called before the reply to r is appended to the output; failure is "" for a success.
func (c *conn) noteReply(r *request, failure replyError) {
	switch {
	case r.cmd == nil || (!r.cmd.keyed() && failure == ""):
	case strings.HasPrefix(string(failure), tryAgain):
		c.invited.at = append(c.invited.at, len(c.out)+len("-"))
		c.invited.writes = c.invited.writes || r.cmd.has(writes)
	case r.cmd.has(writes) || c.invited.writes:
		c.withdrawInvitations()
	}
}

func (c *conn) withdrawInvitations() {
	for _, i := range c.invited.at {
		copy(c.out[i:], rejected)
	}
	c.invited = invitations{}
}

// endInput sends the replies when all whole commands that have arrived are answered. A connection
// that has to end does so here, between two pipelines.
func (c *conn) endInput() {
	c.overdue.Store(false)
	if c.ending.IsZero() && (c.server.closing.Load() || bridge.Late(c.socket)) {
		c.ending = time.Now()
	}
	if c.ending.IsZero() && c.invited.at == nil {
		c.flush()
		return
	}
	follows := c.in.unfinished() || c.backlog.Len() > 0 || c.peek(followWait) == nil
	if !follows {
		c.invited = invitations{} // they stand
	}
	c.flush()
	if !c.ending.IsZero() && (!follows || time.Since(c.ending) > closeWait) {
		c.ended = true
	}
}
