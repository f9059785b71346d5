package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore/internal/base/buffers"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
)

const (
	// closeGrace is how long a closing node waits for the function of a client's Update.
	closeGrace = time.Second
	// conversationIdleTimeout is how long work goes on for a client that does not ask for its next step.
	conversationIdleTimeout = 10 * time.Minute
)

var (
	errStopped       = errors.New("kvstore: the client has ended the call")
	errCallAbandoned = fmt.Errorf("%w: the node has given the call up, as it is closing or has waited too long", errs.NotReady)
)

// A conversation is a call of several steps. The node answers each but the last with More, and
// the client then sends Next, or Stop. One worker owns it.
//
// A Stop with IfUnchanged says that the function of an Update has given an error. The call goes on until
// what the function saw is certain, and asks again if the key turns out to hold something else.
type conversation struct {
	*call                         // the first step
	unanswered *call              // the step that is to be answered, or nil
	cancel     context.CancelFunc // may be called by anybody

	mu struct {
		sync.Mutex
		ended bool // nobody receives from steps any more
	}
	steps chan *call // capacity 1; sent to under mu
}

// startConversation begins a conversation, on the connection's reader.
func (c *call) startConversation() {
	ctx, cancel := context.WithCancel(c.conn.ctx)
	t := &conversation{call: c, unanswered: c, cancel: cancel, steps: make(chan *call, 1)}
	if _, taken := c.conn.conversations.LoadOrStore(c.q.Number, t); taken {
		cancel()
		c.refuse(wire.ErrMalformed)
	} else if !c.start(func(*call) { t.end(t.runSteps(ctx)) }) {
		cancel()
		c.conn.conversations.Delete(c.q.Number)
	}
}

// continueConversation hands a Next or a Stop to its conversation, on the connection's reader.
func (c *call) continueConversation() {
	if t, ok := c.conn.conversations.Load(c.q.Number); !ok || !t.(*conversation).enqueueStep(c) {
		c.refuse(errCallAbandoned)
	}
}

func (t *conversation) enqueueStep(step *call) bool {
	if step.q.Op == wire.Stop && !step.q.IfUnchanged {
		defer t.cancel()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.ended || len(t.steps) > 0 {
		return false
	}
	t.steps <- step
	return true
}

// end gives the last reply to all steps that have none.
func (t *conversation) end(last wire.Reply) {
	last.Number = t.q.Number // which tells it from a refusal
	t.cancel()
	t.conn.conversations.Delete(t.q.Number)
	t.mu.Lock()
	t.mu.ended = true
	t.mu.Unlock()
	if t.unanswered != nil {
		t.unanswered.reply(last)
	}
	if len(t.steps) > 0 {
		(<-t.steps).reply(last)
	}
}

// replyAndAwaitStep answers the open step and waits for the next.
func (t *conversation) replyAndAwaitStep(ctx context.Context, p wire.Reply) (err error) {
	if t.unanswered == nil { // an Update runs its function again if the key has changed, even after an error
		return errCallAbandoned
	}
	p.More = true
	t.unanswered.reply(p)
	select {
	case t.unanswered = <-t.steps:
	case <-ctx.Done():
		t.unanswered, err = nil, run.ContextErr(ctx)
	case <-time.After(conversationIdleTimeout):
		t.unanswered = nil
		err = errCallAbandoned
	case <-t.server.closing:
		if t.unanswered, err = run.Wait(ctx, run.Now().Add(closeGrace), t.steps); err != nil {
			err = errClosing
		}
	}
	if err == nil && t.unanswered.q.Op == wire.Stop {
		return errStopped
	}
	if err == nil {
		err = authorize(&t.q) // the grants may have changed since the first step
	}
	return err
}

// runSteps carries the conversation out and gives its last reply.
func (t *conversation) runSteps(ctx context.Context) wire.Reply {
	if !t.server.calls.Enter() {
		return errorReply(errClosing)
	}
	defer t.server.calls.Leave()
	if t.q.Op != wire.Update {
		return t.runAdminOperation(ctx)
	}
	now := run.Now()
	if p, late := t.refuseIfLate(now); late {
		return p
	}
	ctx, cancel := context.WithDeadline(ctx, t.workDeadline(now)) // which bounds all later steps too
	defer cancel()
	size := t.size
	return t.runInSession(ctx, func(ctx context.Context, q *wire.Request) wire.Reply {
		return t.server.node.Update(ctx, q, func(it wire.Item) ([]byte, error) {
			if t.unanswered == t.call && t.server.Draining() { // it has waited for its key, and done nothing
				return nil, errClosing
			}
			t.setChargedBytes(size + int64(it.Size()))
			if t.unanswered == t.call && t.size > smallBytes && t.server.bytes.Load() > buffers.Bound(maxRequestBytes) {
				return nil, errBusy // it was let in before its size was known
			}
			if err := t.replyAndAwaitStep(ctx, wire.Reply{Result: wire.Result{Item: it}}); err != nil {
				return nil, err
			}
			t.setChargedBytes(size + t.unanswered.size)
			if t.unanswered.q.Delete {
				return nil, errs.DeleteKey
			}
			return t.unanswered.q.Value, nil
		})
	})
}

// runAdminOperation passes the steps of long work on, and empty ones while there are none.
func (t *conversation) runAdminOperation(ctx context.Context) wire.Reply {
	steps := make(chan wire.Reply)
	last := make(chan wire.Reply, 1)
	var failedStep error
	step := func(p wire.Reply) bool {
		failedStep = p.Err
		select {
		case steps <- p:
			return true
		case <-ctx.Done():
			return false
		}
	}
	t.server.workers.live.Go(func() {
		ended := t.q.Caller.Administers(t.q.Op.String(), auditArguments(&t.q)...)
		p := t.server.node.Administer(ctx, &t.q, step)
		ended(cmp.Or(p.Err, failedStep))
		last <- p
	})
	for {
		var p wire.Reply
		select {
		case p = <-steps:
		case <-time.After(wire.Heartbeat):
		case p = <-last:
			return p
		case <-t.server.closing: // perhaps because it has left, which is what the client waits for
			if p, err := run.Wait(ctx, run.Now().Add(closeGrace), last); err == nil {
				return p
			}
			return errorReply(fmt.Errorf("%w: the node that did the work; a change that has begun goes on without it", errs.Closed))
		}
		if err := t.replyAndAwaitStep(ctx, p); err != nil {
			return errorReply(err)
		}
	}
}
