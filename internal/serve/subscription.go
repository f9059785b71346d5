package serve

import (
	"fmt"
	"sync"
	"time"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/watch"
	"example.com/kvstore/internal/wire"
)

const (
	// maxWatches bounds those of one connection.
	maxWatches = 1 << 17
	// newsBytes bounds the items of one reply, but for one more. Other calls share the connection.
	newsBytes = 512 << 10
	// subscriptionSilence is how long the watches of a client that does not listen are kept.
	subscriptionSilence = 30 * time.Second
)

var errTooManyWatches = fmt.Errorf("%w: the client has %d watches at this node; watch groups instead of single keys", errs.Overloaded, maxWatches)

// A subscription is all watches of one connection. One worker owns it.
type subscription struct {
	server   *Server
	caller   *access.Caller
	number   uint64
	replaced chan struct{} // closed when the connection has a later one
	calls    chan *call    // capacity 2, for a Subscribe and a Listen; sent to under mu
	news     run.Signal

	watches  map[uint64]*served
	listener *call // the Listen that waits, or nil
	heard    time.Time

	// mu is a leaf: feeds take it under their own lock.
	mu struct {
		sync.Mutex
		over  bool      // nobody receives from calls any more
		woken []*served // they may have news
	}
}

// A served watch is one of a subscription.
type served struct {
	id      uint64
	filter  wire.Filter
	watcher *watch.Watcher // nil if it was refused
	refusal error
	asked   bool // the client waits for news
	woken   bool // guarded by the subscription's mu
	// news are being sent, as long as changes are left.
	news    watch.News[watch.Read]
	changes watch.Changes
}

// subscribe hands a Subscribe or a Listen to the connection's subscription, which it may begin.
// It runs on the connection's reader.
func (c *call) subscribe() {
	first, _, err := wire.DecodeSteps(c.q.Value)
	s := c.conn.subscription.Load()
	if c.q.Op == wire.Subscribe && err == nil && first && (s == nil || s.number < c.q.Number) {
		next := &subscription{server: c.server, caller: c.conn.caller, number: c.q.Number, replaced: make(chan struct{}), calls: make(chan *call, 2),
			news: run.NewSignal(), watches: map[uint64]*served{}}
		next.calls <- c
		if !c.start(next.serve) {
			return
		}
		c.conn.subscription.Store(next)
		if s != nil {
			close(s.replaced)
		}
	} else if s == nil || s.number != c.q.Number || !s.take(c) {
		c.refuse(errOver)
	}
}

func (s *subscription) take(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.over || len(s.calls) == cap(s.calls) {
		return false
	}
	s.calls <- c
	return true
}

// serve answers the calls of a subscription until it has no watches, or the client or the node goes.
func (s *subscription) serve(first *call) {
	defer s.end()
	timer := time.NewTimer(subscriptionSilence)
	defer timer.Stop()
	for changed := s.server.judge.Changed(); ; {
		due := false
		select {
		case <-changed:
		case c := <-s.calls:
			if !s.answer(c) {
				return
			}
			if c == s.listener {
				timer.Reset(wire.Heartbeat)
			}
		case <-s.news:
		case <-timer.C:
			if s.listener == nil {
				return
			}
			due = true
		case <-s.replaced:
			return
		case <-first.conn.ctx.Done():
			return
		case <-s.server.closing:
			return
		}
		// This comes after every event, since select may prefer news to a change that came before them.
		if latest := s.server.judge.Changed(); latest != changed {
			changed = latest
			s.review()
		}
		if s.listener == nil {
			continue
		}
		if body := s.collect(); body != nil || due {
			s.listener.reply(wire.Reply{Body: body})
			s.listener = nil
			timer.Reset(subscriptionSilence)
		}
	}
}

// answer keeps a Listen, or carries out a Subscribe. It reports whether the subscription goes on.
func (s *subscription) answer(c *call) bool {
	if c.q.Op == wire.Listen && s.listener == nil {
		s.listener, s.heard = c, run.Now()
		return true
	}
	_, steps, err := wire.DecodeSteps(c.q.Value)
	if err != nil {
		c.reply(failed(err))
		return false
	}
	for _, step := range steps {
		switch w := s.watches[step.Watch]; {
		case w == nil && step.Begin && len(s.watches) > 2*maxWatches: // it does not end those that were refused
			c.reply(failed(errTooManyWatches))
			return false
		case w == nil && step.Begin:
			s.begin(step)
		case w == nil:
		case step.End:
			s.forget(w)
		default:
			w.asked = true
			s.wake(w)
		}
	}
	c.reply(wire.Reply{})
	return len(steps) > 0
}

func (s *subscription) begin(step wire.Step) {
	w := &served{id: step.Watch, filter: step.Filter, asked: true, refusal: authorizeWatch(s.caller, step.Filter)}
	if w.refusal == nil && len(s.watches) >= maxWatches {
		w.refusal = errTooManyWatches
	}
	if w.refusal == nil {
		w.watcher, w.refusal = s.server.node.Watch(step, func() { s.wake(w) })
	}
	s.watches[w.id] = w
	s.wake(w)
}

// review ends the watches that the grants no longer allow.
func (s *subscription) review() {
	for _, w := range s.watches {
		if w.refusal != nil {
			continue
		}
		w.refusal = authorizeWatch(s.caller, w.filter)
		if w.refusal != nil {
			w.watcher.Close()
			w.watcher = nil
			w.changes = nil
			s.wake(w)
		}
	}
}

func (s *subscription) forget(w *served) {
	delete(s.watches, w.id)
	w.asked = false
	if w.watcher != nil {
		w.watcher.Close()
	}
}

// wake may be called by anybody, and does not block.
func (s *subscription) wake(w *served) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !w.woken {
		w.woken, s.mu.woken = true, append(s.mu.woken, w)
	}
	s.news.Set()
}

func (s *subscription) nextWoken() (w *served) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.woken) == 0 {
		s.mu.woken = nil
		return nil
	}
	w = s.mu.woken[0]
	s.mu.woken = s.mu.woken[1:]
	w.woken = false
	return w
}

// collect encodes the news that the client has asked for, as far as they fit into a reply.
func (s *subscription) collect() (body []byte) {
	for len(body) < newsBytes {
		w := s.nextWoken()
		if w == nil {
			break
		}
		if n, ok := s.newsOf(w, newsBytes-len(body)); ok {
			body = n.Append(body, s.listener.q.Reader)
			w.asked = false
		}
	}
	return body
}

// newsOf gives the next news of a watch, if it has any and is asked for them.
func (s *subscription) newsOf(w *served, room int) (n wire.News, ok bool) {
	n.Watch = w.id
	n.Err = w.refusal
	ok = w.asked
	if ok && n.Err == nil && len(w.changes) == 0 {
		w.news, w.changes, ok, n.Err = w.watcher.Poll()
		n.Err = s.caller.Conceal(n.Err)
	}
	if n.Err != nil || !ok {
		return n, ok || (w.asked && n.Err != nil)
	}
	n.States = make([]wire.State, 0, min(len(w.changes), wire.UsualStates))
	for room > 0 && len(w.changes) > 0 {
		if state := w.changes.Pop(); state != nil {
			it := s.server.node.Watched(state)
			n.States, room = append(n.States, wire.State{Hash: state.Hash, Deadline: state.Deadline, Item: it}), room-it.Size()
		}
	}
	n.Whole = w.news.Whole
	n.More = len(w.changes) > 0
	if !n.More {
		n.CaughtUp, n.Stale, n.Err, n.AsOf = w.news.CaughtUp, w.news.Stale != nil, s.caller.Conceal(w.news.Stale), w.news.AsOf.Sub(s.heard)
		w.changes = nil
	}
	return n, true
}

// end closes the watches, and answers the calls that are left.
func (s *subscription) end() {
	for _, w := range s.watches {
		s.forget(w)
	}
	s.mu.Lock()
	s.mu.over = true
	s.mu.woken = nil
	s.mu.Unlock()
	if s.listener != nil {
		s.listener.reply(failed(errOver))
	}
	for len(s.calls) > 0 {
		(<-s.calls).reply(failed(errOver))
	}
}
