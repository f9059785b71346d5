package serve

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

const (
	// A call ends one part in marginShare before its client's deadline, and at most maxMargin, so
	// that the client learns which owners were late.
	marginShare, maxMargin = 20, 50 * time.Millisecond
	// offerEvery is how often a reply is offered to a full queue.
	offerEvery = time.Millisecond
	// keepBytes is the largest buffer that is used again.
	keepBytes = 64 << 10
)

// A call is a request that the connection's reader could not answer by itself.
type call struct {
	server   *Server
	conn     *conn
	to       transport.Responder
	q        wire.Request
	size     int64
	deadline time.Time // the client's
	work     func(*call)
	untimed  untimed
}

// An untimed context has a deadline but no timer. That is enough for single reads and writes,
// whose coordinator watches the deadline.
type untimed struct {
	context.Context
	deadline time.Time
}

func (u *untimed) Deadline() (time.Time, bool) { return u.deadline, true }

// due is when the work has to end.
func (c *call) due(now time.Time) time.Time {
	left := c.deadline.Sub(now)
	return now.Add(min(left-min(left/marginShare, maxMargin), c.server.life.MaxRequest))
}

// run carries the call out and answers it. The reply to a read may be large, so it is not kept
// for a client that is behind: the read is done again when its turn has come.
func (c *call) run() {
	if !c.q.Op.Reads() {
		c.reply(c.answer())
		return
	}
	if c.q.Op == wire.Scan || len(c.q.Entries) > bulkKeys {
		if c.conn.bulk.LockBefore(c.conn.ctx, c.due(run.Now())) != nil {
			c.reply(failed(errBusy))
			return
		}
		defer c.conn.bulk.Unlock()
	}
	if c.conn.stuck.Load() == 0 {
		if p := c.answer(); offer(c.to, &p) {
			return
		}
	}
	c.replyInTurn(c.answer)
}

func (c *call) answer() wire.Reply {
	s := c.server
	now := run.Now()
	if now.After(c.deadline) {
		s.cluster.ExpiredRequests.Add(1)
		return failed(errBusy)
	}
	if !s.calls.Enter() {
		return failed(errClosing)
	}
	defer s.calls.Leave()
	c.untimed = untimed{s.life.Context(), c.due(now)}
	var ctx context.Context = &c.untimed
	if c.q.Op != wire.Get && c.q.Op != wire.Write {
		timed, cancel := context.WithDeadline(s.life.Context(), c.untimed.deadline)
		defer cancel()
		ctx = timed
	}
	return c.inSession(ctx, s.node.Answer)
}

// inSession does the work in the client's session, if it has one, and adds what that has seen.
func (c *call) inSession(ctx context.Context, work func(context.Context, *wire.Request) wire.Reply) wire.Reply {
	if c.q.Session == nil {
		return work(ctx, &c.q)
	}
	ctx = c.q.Session.Context(ctx)
	p := work(ctx, &c.q)
	p.Session = coord.ExcerptOf(ctx, c.q.Keys())
	return p
}

// reply answers, and waits for room in the connection's queue if need be.
func (c *call) reply(p wire.Reply) {
	if !offer(c.to, &p) {
		c.replyInTurn(func() wire.Reply { return p })
	}
}

// replyInTurn gives up when the client has, or after MaxRequest.
func (c *call) replyInTurn(reply func() wire.Reply) {
	c.conn.stuck.Add(1)
	defer c.conn.stuck.Add(-1)
	ctx, cancel := context.WithTimeout(c.conn.ctx, min(c.deadline.Sub(run.Now()), c.server.life.MaxRequest))
	defer cancel()
	if c.conn.turn.LockBefore(ctx, run.Forever) != nil {
		return
	}
	defer c.conn.turn.Unlock()
	if ctx.Err() != nil {
		return
	}
	p := reply()
	for b := p.Append(nil); !c.to.Offer(b); {
		if run.Pause(ctx, offerEvery) != nil {
			return
		}
	}
}

var buffers = sync.Pool{New: func() any { return new([]byte) }}

// offer sends a reply unless the connection's queue is full.
func offer(to transport.Responder, p *wire.Reply) bool {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	b := p.Append((*buf)[:0])
	if cap(b) <= keepBytes {
		*buf = b
	}
	return to.Offer(b)
}
