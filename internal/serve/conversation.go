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
	// maxSilence is how long work goes on for a client that does not ask for its next step.
	maxSilence = 10 * time.Minute
)

var (
	errStopped = errors.New("kvstore: the client has ended the call")
	errOver    = fmt.Errorf("%w: the node has given the call up, as it is closing or has waited too long", errs.NotReady)
)

// A conversation is a call of several steps. The node answers each but the last with More, and
// the client then sends Next, or Stop. One worker owns it.
//
// A Stop with IfUnchanged says that the function of an Update has given an error. The call goes on until
// what the function saw is certain, and asks again if the key turns out to hold something else.
type conversation struct {
	*call                     // the first step
	open   *call              // the step that is to be answered, or nil
	cancel context.CancelFunc // may be called by anybody

	mu struct {
		sync.Mutex
		over bool // nobody receives from steps any more
	}
	steps chan *call // capacity 1; sent to under mu
}

// converse begins a conversation, on the connection's reader.
func (c *call) converse() {
	ctx, cancel := context.WithCancel(c.conn.ctx)
	t := &conversation{call: c, open: c, cancel: cancel, steps: make(chan *call, 1)}
	if _, taken := c.conn.conversations.LoadOrStore(c.q.Number, t); taken {
		cancel()
		c.refuse(wire.ErrMalformed)
	} else if !c.start(func(*call) { t.end(t.lead(ctx)) }) {
		cancel()
		c.conn.conversations.Delete(c.q.Number)
	}
}

// continues hands a Next or a Stop to its conversation, on the connection's reader.
func (c *call) continues() {
	if t, ok := c.conn.conversations.Load(c.q.Number); !ok || !t.(*conversation).take(c) {
		c.refuse(errOver)
	}
}

func (t *conversation) take(step *call) bool {
	if step.q.Op == wire.Stop && !step.q.IfUnchanged {
		defer t.cancel()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.over || len(t.steps) > 0 {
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
	t.mu.over = true
	t.mu.Unlock()
	if t.open != nil {
		t.open.reply(last)
	}
	if len(t.steps) > 0 {
		(<-t.steps).reply(last)
	}
}

// ask answers the open step and waits for the next.
func (t *conversation) ask(ctx context.Context, p wire.Reply) (err error) {
	if t.open == nil { // an Update runs its function again if the key has changed, even after an error
		return errOver
	}
	p.More = true
	t.open.reply(p)
	select {
	case t.open = <-t.steps:
	case <-ctx.Done():
		t.open, err = nil, run.ContextErr(ctx)
	case <-time.After(maxSilence):
		t.open = nil
		err = errOver
	case <-t.server.closing:
		if t.open, err = run.Wait(ctx, run.Now().Add(closeGrace), t.steps); err != nil {
			err = errClosing
		}
	}
	if err == nil && t.open.q.Op == wire.Stop {
		return errStopped
	}
	if err == nil {
		err = authorize(&t.q) // the grants may have changed since the first step
	}
	return err
}

// lead carries the conversation out and gives its last reply.
func (t *conversation) lead(ctx context.Context) wire.Reply {
	if !t.server.calls.Enter() {
		return failed(errClosing)
	}
	defer t.server.calls.Leave()
	if t.q.Op != wire.Update {
		return t.administer(ctx)
	}
	now := run.Now()
	if p, late := t.late(now); late {
		return p
	}
	ctx, cancel := context.WithDeadline(ctx, t.due(now)) // which bounds all later steps too
	defer cancel()
	size := t.size
	return t.inSession(ctx, func(ctx context.Context, q *wire.Request) wire.Reply {
		return t.server.node.Update(ctx, q, func(it wire.Item) ([]byte, error) {
			if t.open == t.call && t.server.Draining() { // it has waited for its key, and done nothing
				return nil, errClosing
			}
			t.resize(size + int64(it.Size()))
			if t.open == t.call && t.size > smallBytes && t.server.bytes.Load() > buffers.Bound(maxBytes) {
				return nil, errBusy // it was let in before its size was known
			}
			if err := t.ask(ctx, wire.Reply{Result: wire.Result{Item: it}}); err != nil {
				return nil, err
			}
			t.resize(size + t.open.size)
			if t.open.q.Delete {
				return nil, errs.DeleteKey
			}
			return t.open.q.Value, nil
		})
	})
}

// administer passes the steps of long work on, and empty ones while there are none.
func (t *conversation) administer(ctx context.Context) wire.Reply {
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
		ended := t.q.Caller.Administers(t.q.Op.String(), argumentsOf(&t.q)...)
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
			return failed(fmt.Errorf("%w: the node that did the work; a change that has begun goes on without it", errs.Closed))
		}
		if err := t.ask(ctx, p); err != nil {
			return failed(err)
		}
	}
}
