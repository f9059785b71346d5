package serve

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/room"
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
	reserved int64      // of conn.reading
	values   room.Claim // on Server.reading
	deadline time.Time  // the client's, counted from when the request was read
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
	left := c.left(now)
	return now.Add(min(left-min(left/marginShare, maxMargin), c.server.life.MaxRequest))
}

// run carries the call out and answers it.
func (c *call) run() {
	if c.q.Op.Reads() {
		c.read()
	} else {
		c.reply(c.answer())
	}
}

func (c *call) answer() wire.Reply {
	s := c.server
	now := run.Now()
	if p, late := c.late(now); late {
		return p
	}
	if now.After(c.deadline) {
		s.cluster.ExpiredRequests.Add(1)
		return failed(errBusy)
	}
	if !s.calls.Enter() {
		return failed(errClosing)
	}
	defer s.calls.Leave()
	c.untimed = untimed{s.life.Context(), c.due(now)}
	if c.q.Op.Reads() {
		c.untimed.Context = c.conn.ctx // nobody needs it once the client has gone
	}
	var ctx context.Context = &c.untimed
	if c.q.Op != wire.Get && c.q.Op != wire.Write {
		timed, cancel := context.WithDeadline(c.untimed.Context, c.untimed.deadline)
		defer cancel()
		ctx = timed
	}
	if c.q.Op.Reads() {
		c.values.Begin(ctx, s.reading)
		ctx = &c.values
	}
	if c.q.Op == wire.GetMany {
		return c.inSession(ctx, c.getMany)
	}
	p := c.inSession(ctx, s.node.Answer)
	if c.q.Op == wire.Get && p.Err == nil {
		c.conn.saw(p.Item.Size())
	}
	c.concealConflict(p.Err)
	return p
}

// inSession does the work in the client's session, if it has one, and adds what that has seen.
func (c *call) inSession(ctx context.Context, work func(context.Context, *wire.Request) wire.Reply) wire.Reply {
	if c.q.Session == nil {
		return work(ctx, &c.q)
	}
	ctx = c.q.Session.Context(ctx)
	p := work(ctx, &c.q)
	p.Session = session.ExcerptOf(ctx, c.q.Keys())
	return p
}

// reply answers, and waits for room in the connection's queue if need be.
func (c *call) reply(p wire.Reply) {
	if !offer(c.to, &p) {
		c.inTurn(func(ctx context.Context) { c.insist(ctx, encode(nil, c.to, &p)) })
	}
}

// inTurn replies after the others that are stuck. It gives up when the client has, or after MaxRequest.
func (c *call) inTurn(reply func(context.Context)) {
	c.conn.stuck.Add(1)
	defer c.conn.stuck.Add(-1)
	ctx, cancel := context.WithTimeout(c.conn.ctx, min(c.deadline.Sub(run.Now()), c.server.life.MaxRequest))
	defer cancel()
	if c.conn.turn.LockBefore(ctx, run.Forever) != nil {
		return
	}
	defer c.conn.turn.Unlock()
	if ctx.Err() == nil {
		reply(ctx)
	}
}

// insist offers a reply until it is taken or ctx ends.
func (c *call) insist(ctx context.Context, reply []byte) {
	for !c.to.Offer(reply) {
		if run.Pause(ctx, offerEvery) != nil {
			return
		}
	}
}

var buffers = sync.Pool{New: func() any { return new([]byte) }}

// encode appends a reply, with its errors in the words of the client.
func encode(b []byte, to transport.Responder, p *wire.Reply) []byte {
	if p.Err != nil || len(p.Results) > 0 {
		p.WordFor(to.Conn().Remote().Features)
	}
	return p.Append(b)
}

// offer sends a reply unless the connection's queue is full.
func offer(to transport.Responder, p *wire.Reply) bool {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	b := encode((*buf)[:0], to, p)
	if cap(b) <= keepBytes {
		*buf = b
	}
	return to.Offer(b)
}
