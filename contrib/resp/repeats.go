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
	// codeTryAgain and rejected both say that nothing happened, but no client acts on the second by
	// itself. They have one length, so that one can take the place of the other in the output.
	codeTryAgain, codeRejected = "TRYAGAIN", "REJECTED"
	// pipelineGapWait is how long the rest of a pipeline may be behind its beginning.
	pipelineGapWait = 5 * time.Millisecond
	// minTimeout is below the 3 s after which many versions of go-redis give up and repeat.
	minTimeout = 2500 * time.Millisecond
)

var (
	errEarlierTimeout = fmt.Errorf("%w: an earlier command on this connection has run out of time, so this one was not begun", kvstore.ErrOverloaded)
	errClosing        = fmt.Errorf("%w: the server is closing", kvstore.ErrNotReady)
)

// commandTimeout gives the time for one command. It is minTimeout at a node with the default MaxRequest.
func commandTimeout(s kvstore.Settings) time.Duration { return max(minTimeout, s.MaxRequest/4) }

// beginCommand gives a command its time, or says why it must not start. end must follow either way.
func (r *request) beginCommand() error {
	if !r.cmd.takesKeys() {
		r.ctx = r.conn.server.ctx
		return nil
	}
	// The deadline comes first: it ends the command if the process stands still after the check.
	r.ctx = r.server.commandContext()
	switch {
	case r.cmd.hasFlag(flagWrites) && bridge.Late(r.socket):
		return bridge.ErrLate
	case r.timedOut.Load():
		return errEarlierTimeout
	case r.ctx.Err() == context.Canceled:
		return errClosing
	}
	return nil
}

// endCommand follows begin. When a command has run out of time, those that arrived with it are not begun,
// since their timeouts would add up.
func (r *request) endCommand(failed bool) {
	r.releaseValueMemory()
	if deadline, limited := r.ctx.Deadline(); failed && limited && !time.Now().Before(deadline) {
		r.timedOut.Store(true)
	}
}

// retryReplies are the TRYAGAIN replies in a connection's output. One is sent only if repeating its
// command, or its whole pipeline, would neither repeat nor overtake another command.
type retryReplies struct {
	offsets  []int // in conn.out
	hasWrite bool  // one of them is to a write
}

// noteReply is called before the reply to r is appended to the output; failure is "" for a success.
func (c *conn) noteReply(r *request, failure replyError) {
	switch {
	case r.cmd == nil || (!r.cmd.takesKeys() && failure == ""):
	case strings.HasPrefix(string(failure), codeTryAgain):
		c.retryReplies.offsets = append(c.retryReplies.offsets, len(c.out)+len("-"))
		c.retryReplies.hasWrite = c.retryReplies.hasWrite || r.cmd.hasFlag(flagWrites)
	case r.cmd.hasFlag(flagWrites) || c.retryReplies.hasWrite:
		c.downgradeRetryReplies()
	}
}

func (c *conn) downgradeRetryReplies() {
	for _, i := range c.retryReplies.offsets {
		copy(c.out[i:], codeRejected)
	}
	c.retryReplies = retryReplies{}
}

// finishPipeline sends the replies when all whole commands that have arrived are answered. A connection
// that has to end does so here, between two pipelines.
func (c *conn) finishPipeline() {
	c.timedOut.Store(false)
	if c.endingSince.IsZero() && (c.server.closing.Load() || bridge.Late(c.socket)) {
		c.endingSince = time.Now()
	}
	if c.endingSince.IsZero() && c.retryReplies.offsets == nil {
		c.flush()
		return
	}
	follows := c.in.hasPartialCommand() || c.backlog.Len() > 0 || c.pollInput(pipelineGapWait) == nil
	if !follows {
		c.retryReplies = retryReplies{} // they stand
	}
	c.flush()
	if !c.endingSince.IsZero() && (!follows || time.Since(c.endingSince) > closeWait) {
		c.ended = true
	}
}
