package client

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

const (
	// maxCalls bounds the requests that a client waits for at a time.
	maxCalls = 1 << 16
	// maxPooledBufferBytes is the largest buffer that a pooled call keeps.
	maxPooledBufferBytes = 4 << 10
	// sweepInterval is the resolution of hedging. The odd rest keeps it apart from other timers in a
	// simulation.
	sweepInterval = 5*time.Millisecond + 23*time.Nanosecond
	// silentAfter is how much longer than usual a node may say nothing while a request waits.
	silentAfter = 200 * time.Millisecond
)

var errTooManyCalls = fmt.Errorf("%w: the client has %d calls in flight", errs.Overloaded, maxCalls)

// An answer is a reply, or why none came.
type answer struct {
	wire.Reply
	transportErr error
}

func decodeAnswer(reply []byte, err error) (a answer) {
	a.transportErr = err
	if err == nil {
		a.Reply, a.transportErr = wire.DecodeReply(reply)
	}
	return a
}

// A call waits for the answer to a request, which a hedge sends to a second node. Calls are pooled.
type call struct {
	wake    run.Signal
	wakeAt  atomic.Int64 // from this instant on the sweeper sets wake; 0 is never
	message []byte
	to      [2]*route
	sent    [2]instant

	mu struct {
		sync.Mutex
		generation uint64 // tells the answers to earlier requests apart; only the owner writes it
		pending    int
		isDone     bool
		answeredBy uint64 // index in to
		answer     answer
	}
}

func newCall() *call { return &call{wake: run.NewSignal()} }

// Complete keeps the first good answer, or else the last.
func (k *call) Complete(tag uint64, reply []byte, err error) {
	a := decodeAnswer(reply, err)
	k.mu.Lock()
	defer k.mu.Unlock()
	if tag>>1 != k.mu.generation || k.mu.isDone {
		return
	}
	k.mu.pending--
	k.mu.answer = a
	k.mu.answeredBy = tag & 1
	k.mu.isDone = k.mu.pending == 0 || (a.transportErr == nil && a.Err == nil)
	if k.mu.isDone {
		k.to[k.mu.answeredBy].mux.Hold() // the caller is likely to send again
		k.wake.Set()
	}
}

// send sends the message for the i-th time. After an error nothing was sent, and Complete is owed.
func (k *call) send(i uint64, r *route, op wire.Op, deadline time.Time) error {
	k.to[i], k.sent[i] = r, monotonicNow()
	r.health.lastSentAt.Store(int64(k.sent[i]))
	return r.peer.Call(uint8(op), deadline, nil, k.message, k, k.mu.generation<<1|i)
}

// addPending counts an answer that is to come.
func (k *call) addPending() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.pending++
}

func (k *call) isDone() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.isDone
}

// recycleCall makes a call fit for another request.
func (c *Client) recycleCall(k *call) {
	k.wakeAt.Store(0)
	k.mu.Lock()
	var held *transport.Mux
	if k.mu.isDone {
		held = k.to[k.mu.answeredBy].mux
	}
	k.mu.generation++
	k.mu.pending = 0
	k.mu.isDone = false
	k.mu.answer = answer{}
	k.mu.Unlock()
	held.Release()
	k.to = [2]*route{}
	if cap(k.message) > maxPooledBufferBytes {
		k.message = nil
	}
	c.calls.Put(k)
}

// exchange sends q over a route and waits for the reply. The error is that of the reply, or
// says why none came.
func (t *task) exchange(r *route, q *wire.Request, p *wire.Reply) error {
	if !r.Watches && (q.Level == coord.Strong || q.HasMore()) { // it would take the request for malformed
		return fmt.Errorf("%w: the call needs a version later than 0.2.0; upgrade %s, and any other member that is older", errs.NotReady, r.Node)
	}
	t.client.bundling.noteRequest(q)
	if !q.Op.Writes() {
		return t.roundTrip(r, q, p)
	}
	// A write that is refused as late while the client still waits had its deadline from a poor
	// reading. The refusal brings a fresh one.
	for again := false; ; again = true {
		q.Deadline = r.clock.toNodeDeadline(t.deadline)
		err := t.roundTrip(r, q, p)
		if err == nil || p.Reading == 0 {
			return err
		}
		r.clock.addReading(p.Reading, monotonicNow())
		if again {
			return t.noReplyError(r, errs.Timeout, false)
		}
	}
}

func (t *task) roundTrip(r *route, q *wire.Request, p *wire.Reply) error {
	*p = wire.Reply{}
	if !t.client.life.Calls.Enter() {
		return errs.Closed
	}
	defer t.client.life.Calls.Leave()
	k := t.client.calls.Get()
	if k == nil {
		return errTooManyCalls
	}
	defer t.client.recycleCall(k)
	k.message = q.Append(k.message[:0])
	if err := t.send(k, r, q.Op); err != nil {
		return t.noReplyError(r, err, false)
	}
	mutates := !q.Op.Reads() && q.Op != wire.Update && q.Op != wire.Stop // an Update only reads until its Next
	if err := t.awaitReply(k, q.Op, mutates); err != nil {
		return t.noReplyError(r, err, mutates)
	}
	a, by, now := &k.mu.answer, k.mu.answeredBy, monotonicNow() // they stay as they are once it is done
	if a.transportErr != nil {
		return t.noReplyError(k.to[by], a.transportErr, mutates && errs.MayHaveActed(a.transportErr))
	}
	k.to[by].health.noteReply(now)
	for i := uint64(0); q.Op == wire.Get && a.Err == nil && i <= by; i++ {
		k.to[i].health.noteLatency(now, now-k.sent[i])
	}
	*p = a.Reply
	if p.Session != nil && session.In(t.ctx) {
		p.Session.AddTo(t.ctx)
	}
	return errorFromWire(t.key, p.Err)
}

// send waits for room on the connection, while the node is heard from.
func (t *task) send(k *call, r *route, op wire.Op) error {
	k.addPending()
	for pause := time.Millisecond; ; pause = min(2*pause, minRedialBackoff) {
		err := k.send(0, r, op, t.deadline)
		if !errors.Is(err, transport.ErrBusy) || monotonicNow()-instant(r.health.lastReplyAt.Load()) > heartbeatTimeout {
			return err
		}
		if err := run.Pause(t.ctx, t.client.jitter(pause)); err != nil {
			return err
		}
	}
}

// awaitReply returns when the call is done, which the transport sees to by the deadline. A request that
// changes nothing is given up as soon as its node is.
func (t *task) awaitReply(k *call, op wire.Op, mutates bool) error {
	r := k.to[0]
	slow := k.sent[0] + slowThreshold(max(r.health.meanLatency(), r.peer.RoundTrip()))
	k.wakeAt.Store(int64(slow))
	for t.client.sweeper.wake(); ; {
		if ended := t.ctx.Done(); ended == nil {
			<-k.wake
		} else {
			select {
			case <-k.wake:
			case <-ended:
			}
		}
		if k.isDone() {
			return nil
		} else if err := run.ContextErr(t.ctx); err != nil {
			return err
		}
		now := monotonicNow()
		if now < slow {
			continue
		}
		k.wakeAt.Store(int64(now + min(now-slow, silentAfter/4)))
		if t.keyed && op != wire.Update && now-max(slow, instant(r.health.lastReplyAt.Load())) > silentAfter {
			r.health.silent.Store(true)
		}
		if mutates || k.to[1] != nil {
			continue
		}
		if table := t.client.members.table.Load(); table.ready && now-instant(r.health.lastReplyAt.Load()) > heartbeatTimeout && table.routeTo(r.Node) == nil {
			return errSilent
		} else if op == wire.Get || (op == wire.GetMany && r.health.silent.Load()) {
			t.hedge(k, op, table, now)
		}
	}
}

// hedge sends a slow read to a second node, if there is a good one and the budget allows it. At a
// node that has fallen silent the read has as good as failed, so a retry may pay for it.
func (t *task) hedge(k *call, op wire.Op, table *routingTable, now instant) {
	w := t.routeCriteria
	w.avoid = append(slices.Clip(w.avoid), k.to[0].Node)
	r, cost := table.chooseRoute(&w, now)
	switch {
	case cost >= costBreakerOpen:
		return
	case t.client.hedges.trySpend():
		t.client.count.hedges.Add(1)
	case k.to[0].health.silent.Load() && t.client.retries.trySpend():
		t.client.count.retries.Add(1)
	default:
		return
	}
	k.addPending()
	if err := k.send(1, r, op, t.deadline); err != nil {
		k.Complete(k.mu.generation<<1|1, nil, err)
	}
}

// A sweeper wakes the calls that are late, which spares each a timer.
type sweeper struct {
	asleep atomic.Bool // while there are no calls
	alarm  run.Signal
}

func (s *sweeper) wake() {
	if s.asleep.Load() && s.asleep.CompareAndSwap(true, false) {
		s.alarm.Set()
	}
}

func (c *Client) sweepSlowCalls() {
	for c.life.Pause(sweepInterval) {
		now := int64(monotonicNow())
		for _, k := range c.calls.All() {
			if late := k.wakeAt.Load(); late != 0 && late <= now {
				k.wake.Set()
			}
		}
		c.sweeper.asleep.Store(true)
		if c.life.Calls.Inside() > 0 { // they may have seen it awake
			c.sweeper.wake()
		}
		_, _ = run.Wait(c.life.Context(), run.Forever, c.sweeper.alarm)
	}
}
