package serve

import (
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

const (
	// A call ends one part in marginDivisor before its client's deadline, and at most maxMargin, so
	// that the client learns which owners were late.
	marginDivisor, maxMargin = 20, 50 * time.Millisecond
	// replyRetryInterval is how often a reply is offered to a full queue.
	replyRetryInterval = time.Millisecond
	// maxPooledBufferBytes is the largest buffer that is used again.
	maxPooledBufferBytes = 64 << 10
)

// A call is a request that the connection's reader could not answer by itself.
type call struct {
	server    *Server
	conn      *conn
	responder transport.Responder
	q         wire.Request
	size      int64
	reserved  int64      // of conn.reading
	values    room.Claim // on Server.reading
	deadline  time.Time  // the client's, counted from when the request was read
	work      func(*call)
	timerless timerlessContext
}

// An timerlessContext context has a deadline but no timer. That is enough for single reads and writes,
// whose coordinator watches the deadline.
type timerlessContext struct {
	context.Context
	deadline time.Time
}

func (u *timerlessContext) Deadline() (time.Time, bool) { return u.deadline, true }

// workDeadline is when the work has to end.
func (c *call) workDeadline(now time.Time) time.Time {
	left := c.timeLeft(now)
	return now.Add(min(left-min(left/marginDivisor, maxMargin), c.server.life.MaxRequest))
}

// run carries the call out and answers it.
func (c *call) run() {
	defer wire.FreeEntries(c.q.Entries)
	if c.q.Op.Reads() {
		c.serveRead()
		return
	}
	p := c.execute()
	defer p.Free()
	c.reply(p)
}

func (c *call) execute() wire.Reply {
	s := c.server
	now := run.Now()
	if p, late := c.refuseIfLate(now); late {
		return p
	}
	if now.After(c.deadline) {
		s.cluster.ExpiredRequests.Add(1)
		return errorReply(errBusy)
	}
	if !s.calls.Enter() {
		return errorReply(errClosing)
	}
	defer s.calls.Leave()
	c.timerless = timerlessContext{s.life.Context(), c.workDeadline(now)}
	if c.q.Op.Reads() {
		c.timerless.Context = c.conn.ctx // nobody needs it once the client has gone
	}
	var ctx context.Context = &c.timerless
	if c.q.Op != wire.Get && c.q.Op != wire.Write {
		timed, cancel := context.WithDeadline(c.timerless.Context, c.timerless.deadline)
		defer cancel()
		ctx = timed
	}
	if c.q.Op.Reads() {
		c.values.Begin(ctx, s.readBudget)
		ctx = &c.values
	}
	if c.q.Op == wire.GetMany {
		return c.runInSession(ctx, c.getMany)
	}
	p := c.runInSession(ctx, s.node.Answer)
	if c.q.Op == wire.Get && p.Err == nil {
		c.conn.noteValueSize(p.Item.Size())
	}
	c.concealConflict(p.Err)
	return p
}

// runInSession does the work in the client's session, if it has one, and adds what that has seen.
func (c *call) runInSession(ctx context.Context, work func(context.Context, *wire.Request) wire.Reply) wire.Reply {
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
	if !tryReply(c.responder, &p) {
		c.replyInTurn(func(ctx context.Context) { c.sendWithRetry(ctx, appendReply(nil, c.responder, &p)) })
	}
}

// replyInTurn replies after the others that are stuck. It gives up when the client has, or after MaxRequest.
func (c *call) replyInTurn(reply func(context.Context)) {
	c.conn.blockedReplies.Add(1)
	defer c.conn.blockedReplies.Add(-1)
	ctx, cancel := context.WithTimeout(c.conn.ctx, min(c.deadline.Sub(run.Now()), c.server.life.MaxRequest))
	defer cancel()
	if c.conn.replyTurn.LockBefore(ctx, run.Forever) != nil {
		return
	}
	defer c.conn.replyTurn.Unlock()
	if ctx.Err() == nil {
		reply(ctx)
	}
}

// sendWithRetry offers a reply until it is taken or ctx ends.
func (c *call) sendWithRetry(ctx context.Context, reply []byte) {
	for !c.responder.Offer(reply) {
		if run.Pause(ctx, replyRetryInterval) != nil {
			return
		}
	}
}

var replyBuffers = sync.Pool{New: func() any { return new([]byte) }}

// appendReply appends a reply, with its errors in the words of the client.
func appendReply(b []byte, to transport.Responder, p *wire.Reply) []byte {
	if p.Err != nil || len(p.Results) > 0 {
		p.WordFor(to.Conn().Remote().Features)
	}
	return p.Append(b)
}

// tryReply sends a reply unless the connection's queue is full.
func tryReply(to transport.Responder, p *wire.Reply) bool {
	buf := replyBuffers.Get().(*[]byte)
	defer replyBuffers.Put(buf)
	b := appendReply((*buf)[:0], to, p)
	if cap(b) <= maxPooledBufferBytes {
		*buf = b
	}
	return to.Offer(b)
}

var (
	errLate       = fmt.Errorf("%w: the node has read the write after its deadline", errs.NotReady)
	errOtherClock = fmt.Errorf("%w: the write was meant for another node, or an earlier start of this one", errs.NotReady)
)

// A uptimeClock is the monotonic time since the node started. Clients give the deadlines of writes by
// it: the transport's deadline counts from when a request is read, which at a node that was frozen
// is long after the client has given up (rule: not-late).
type uptimeClock struct {
	id     uint64 // differs between nodes, and between starts of one
	origin time.Time
}

func newUptimeClock(node string) uptimeClock {
	now := run.Now()
	return uptimeClock{id: layoutDigest(wire.Layout{Node: node, Clock: uint64(now.UnixNano())}), origin: now}
}

// uptimeAt is never 0.
func (k *uptimeClock) uptimeAt(now time.Time) time.Duration { return max(now.Sub(k.origin), 1) }

// timeLeft is the time until the earlier of the call's two deadlines.
func (c *call) timeLeft(now time.Time) time.Duration {
	left := c.deadline.Sub(now)
	if d := c.q.Deadline; d.Clock != 0 {
		left = min(left, max(d.At, 0)-c.server.clock.uptimeAt(now))
	}
	return left
}

// refuseIfLate gives the refusal of a write that must not begin any more. That has a reading, since the
// client may still be waiting and only have had a poor one.
func (c *call) refuseIfLate(now time.Time) (p wire.Reply, late bool) {
	switch k, d := &c.server.clock, c.q.Deadline; {
	case d.Clock == 0:
		return p, false
	case d.Clock != k.id:
		return errorReply(errOtherClock), true
	case k.uptimeAt(now) < d.At:
		return p, false
	default:
		c.server.cluster.ExpiredRequests.Add(1)
		p = errorReply(errLate)
		p.Reading = k.uptimeAt(now)
		return p, true
	}
}

const (
	// maxWorkers leaves room beyond maxRunning for watches, and for refusals that have to wait.
	maxWorkers     = 2 * maxRunning
	maxIdleWorkers = 512
)

// workerPool run calls on goroutines that are used again, the latest first: a new one would spend
// much of a short call on growing its stack.
type workerPool struct {
	live sync.WaitGroup
	mu   struct {
		sync.Mutex
		count  int
		idle   []chan *call // capacity 1 each; closed by close
		closed bool
	}
}

// tryRun never blocks. It reports false if all workers are busy.
func (w *workerPool) tryRun(c *call) bool {
	w.mu.Lock()
	if n := len(w.mu.idle) - 1; n >= 0 {
		next := w.mu.idle[n]
		w.mu.idle = w.mu.idle[:n]
		w.mu.Unlock()
		next <- c
		return true
	}
	defer w.mu.Unlock()
	if w.mu.count == maxWorkers {
		return false
	}
	w.mu.count++
	next := make(chan *call, 1)
	next <- c
	w.live.Go(func() {
		for c := range next {
			c.runOnWorker()
			if !w.tryPark(next) {
				return
			}
		}
	})
	return true
}

// tryPark reports whether a worker is to wait for another call.
func (w *workerPool) tryPark(next chan *call) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.closed || len(w.mu.idle) == maxIdleWorkers {
		w.mu.count--
		return false
	}
	w.mu.idle = append(w.mu.idle, next)
	return true
}

// close waits for all workers. Nobody may call run any more.
func (w *workerPool) close() {
	w.mu.Lock()
	for _, next := range w.mu.idle {
		close(next)
	}
	w.mu.idle = nil
	w.mu.closed = true
	w.mu.Unlock()
	w.live.Wait()
}
