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
	// maxNewsBytes bounds the items of one reply, but for one more. Other calls share the connection.
	maxNewsBytes = 512 << 10
	// subscriptionIdleTimeout is how long the watches of a client that does not listen are kept.
	subscriptionIdleTimeout = 30 * time.Second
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

	watches    map[uint64]*servedWatch
	listener   *call // the Listen that waits, or nil
	listenedAt time.Time

	// mu is a leaf: feeds take it under their own lock.
	mu struct {
		sync.Mutex
		ended bool           // nobody receives from calls any more
		woken []*servedWatch // they may have news
	}
}

// A servedWatch watch is one of a subscription.
type servedWatch struct {
	id        uint64
	filter    wire.Filter
	watcher   *watch.Watcher // nil if it was refused
	refusal   error
	wantsNews bool // the client waits for news
	woken     bool // guarded by the subscription's mu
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
			news: run.NewSignal(), watches: map[uint64]*servedWatch{}}
		next.calls <- c
		if !c.start(next.serve) {
			return
		}
		c.conn.subscription.Store(next)
		if s != nil {
			close(s.replaced)
		}
	} else if s == nil || s.number != c.q.Number || !s.enqueueCall(c) {
		c.refuse(errCallAbandoned)
	}
}

func (s *subscription) enqueueCall(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.ended || len(s.calls) == cap(s.calls) {
		return false
	}
	s.calls <- c
	return true
}

// serve answers the calls of a subscription until it has no watches, or the client or the node goes.
func (s *subscription) serve(first *call) {
	defer s.end()
	timer := time.NewTimer(subscriptionIdleTimeout)
	defer timer.Stop()
	for changed := s.server.judge.Changed(); ; {
		due := false
		select {
		case <-changed:
		case c := <-s.calls:
			if !s.handleCall(c) {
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
			s.reauthorizeWatches()
		}
		if s.listener == nil {
			continue
		}
		if body := s.encodePendingNews(); body != nil || due {
			s.listener.reply(wire.Reply{Body: body})
			s.listener = nil
			timer.Reset(subscriptionIdleTimeout)
		}
	}
}

// handleCall keeps a Listen, or carries out a Subscribe. It reports whether the subscription goes on.
func (s *subscription) handleCall(c *call) bool {
	if c.q.Op == wire.Listen && s.listener == nil {
		s.listener, s.listenedAt = c, run.Now()
		return true
	}
	_, steps, err := wire.DecodeSteps(c.q.Value)
	if err != nil {
		c.reply(errorReply(err))
		return false
	}
	for _, step := range steps {
		switch w := s.watches[step.Watch]; {
		case w == nil && step.Begin && len(s.watches) > 2*maxWatches: // it does not end those that were refused
			c.reply(errorReply(errTooManyWatches))
			return false
		case w == nil && step.Begin:
			s.beginWatch(step)
		case w == nil:
		case step.End:
			s.removeWatch(w)
		default:
			w.wantsNews = true
			s.wake(w)
		}
	}
	c.reply(wire.Reply{})
	return len(steps) > 0
}

func (s *subscription) beginWatch(step wire.Step) {
	w := &servedWatch{id: step.Watch, filter: step.Filter, wantsNews: true, refusal: authorizeWatch(s.caller, step.Filter)}
	if w.refusal == nil && len(s.watches) >= maxWatches {
		w.refusal = errTooManyWatches
	}
	if w.refusal == nil {
		w.watcher, w.refusal = s.server.node.Watch(step, func() { s.wake(w) })
	}
	s.watches[w.id] = w
	s.wake(w)
}

// reauthorizeWatches ends the watches that the grants no longer allow.
func (s *subscription) reauthorizeWatches() {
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

func (s *subscription) removeWatch(w *servedWatch) {
	delete(s.watches, w.id)
	w.wantsNews = false
	if w.watcher != nil {
		w.watcher.Close()
	}
}

// wake may be called by anybody, and does not block.
func (s *subscription) wake(w *servedWatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !w.woken {
		w.woken, s.mu.woken = true, append(s.mu.woken, w)
	}
	s.news.Set()
}

func (s *subscription) popWokenWatch() (w *servedWatch) {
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

// encodePendingNews encodes the news that the client has asked for, as far as they fit into a reply.
func (s *subscription) encodePendingNews() (body []byte) {
	for len(body) < maxNewsBytes {
		w := s.popWokenWatch()
		if w == nil {
			break
		}
		if n, ok := s.pollWatch(w, maxNewsBytes-len(body)); ok {
			body = n.Append(body, s.listener.q.Reader)
			w.wantsNews = false
		}
	}
	return body
}

// pollWatch gives the next news of a watch, if it has any and is asked for them.
func (s *subscription) pollWatch(w *servedWatch, bytesLeft int) (n wire.News, ok bool) {
	n.Watch = w.id
	n.Err = w.refusal
	ok = w.wantsNews
	if ok && n.Err == nil && len(w.changes) == 0 {
		w.news, w.changes, ok, n.Err = w.watcher.Poll()
		n.Err = s.caller.Conceal(n.Err)
	}
	if n.Err != nil || !ok {
		return n, ok || (w.wantsNews && n.Err != nil)
	}
	n.States = make([]wire.State, 0, min(len(w.changes), wire.UsualStates))
	for bytesLeft > 0 && len(w.changes) > 0 {
		if state := w.changes.Pop(); state != nil {
			it := s.server.node.Watched(state)
			n.States, bytesLeft = append(n.States, wire.State{Hash: state.Hash, Deadline: state.Deadline, Item: it}), bytesLeft-it.Size()
		}
	}
	n.Whole = w.news.Whole
	n.More = len(w.changes) > 0
	if !n.More {
		n.CaughtUp, n.Stale, n.Err, n.AsOf = w.news.CaughtUp, w.news.Stale != nil, s.caller.Conceal(w.news.Stale), w.news.AsOf.Sub(s.listenedAt)
		w.changes = nil
	}
	return n, true
}

// end closes the watches, and answers the calls that are left.
func (s *subscription) end() {
	for _, w := range s.watches {
		s.removeWatch(w)
	}
	s.mu.Lock()
	s.mu.ended = true
	s.mu.woken = nil
	s.mu.Unlock()
	if s.listener != nil {
		s.listener.reply(errorReply(errCallAbandoned))
	}
	for len(s.calls) > 0 {
		(<-s.calls).reply(errorReply(errCallAbandoned))
	}
}
