package client

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

// maxSubscribeKeyBytes bounds the keys of one Subscribe, but for one more.
const maxSubscribeKeyBytes = 256 << 10

// subscriptions are those of a client, one for each connection that carries watches.
type subscriptions struct {
	sync.Mutex // guards the subscriptions too
	byPeer     map[*transport.Peer]*subscription
}

// A subscription has the watches of one connection. Its goroutine keeps a Listen pending, and
// sends their steps, one Subscribe at a time so that they stay in order.
type subscription struct {
	client     *Client
	route      *route
	number     uint64
	stepQueued run.Signal

	watches map[uint64]chan<- watchUpdate // capacity 1, which is all that the node may send
	steps   []wire.Step

	// done is closed when it has ended, with err. It had last heard from the node then.
	done        chan struct{}
	err         error
	lastReplyAt time.Time
}

// watchUpdate are those of a watch, with when the Listen was sent that brought them.
type watchUpdate struct {
	wire.News
	requestedAt time.Time
}

// subscribe begins a watch over a route. Its news come to the inbox.
func (c *Client) subscribe(r *route, begin wire.Step, inbox chan<- watchUpdate) (*subscription, error) {
	if !c.life.Calls.Enter() {
		return nil, errs.Closed
	}
	defer c.life.Calls.Leave()
	c.subscriptions.Lock()
	defer c.subscriptions.Unlock()
	s := c.subscriptions.byPeer[r.peer]
	if s == nil {
		s = &subscription{client: c, route: r, number: c.conversations.Add(1), stepQueued: run.NewSignal(),
			watches: map[uint64]chan<- watchUpdate{}, done: make(chan struct{})}
		if c.subscriptions.byPeer == nil {
			c.subscriptions.byPeer = map[*transport.Peer]*subscription{}
		}
		c.subscriptions.byPeer[r.peer] = s
		c.life.Go(s.run)
	}
	s.watches[begin.Watch], s.steps = inbox, append(s.steps, begin)
	s.stepQueued.Set()
	return s, nil
}

// queueStep asks for the next news of a watch, or ends it.
func (s *subscription) queueStep(step wire.Step) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	s.steps = append(s.steps, step)
	if step.End {
		delete(s.watches, step.Watch)
	}
	s.stepQueued.Set()
}

func (s *subscription) run() {
	s.err = s.pollLoop()
	s.client.subscriptions.Lock()
	if s.client.subscriptions.byPeer[s.route.peer] == s {
		delete(s.client.subscriptions.byPeer, s.route.peer)
	}
	s.client.subscriptions.Unlock()
	close(s.done)
	_, _ = sendAsync(s.route.peer, s.newSubscribeRequest(false, nil), run.Now().Add(heartbeatTimeout)) // else the node gives up by itself
}

func (s *subscription) newSubscribeRequest(first bool, steps []wire.Step) *wire.Request {
	return &wire.Request{Op: wire.Subscribe, Number: s.number, Entry: wire.Entry{Value: wire.AppendSteps(nil, first, steps)}}
}

// pollLoop goes on until a call fails, or no watch is left.
func (s *subscription) pollLoop() (err error) {
	var subscribeReply, listenReply <-chan answer // nil unless that call is pending
	var asked time.Time
	for begun := false; err == nil; {
		if subscribeReply == nil {
			steps, left := s.takeSteps()
			if !left {
				return nil
			}
			if len(steps) > 0 {
				subscribeReply, err = s.sendAsync(s.newSubscribeRequest(!begun, steps))
			}
		}
		if listenReply == nil && begun && err == nil {
			asked = run.Now()
			listenReply, err = s.sendAsync(&wire.Request{Op: wire.Listen, Number: s.number})
		}
		if err != nil {
			break
		}
		select {
		case <-s.stepQueued:
		case a := <-subscribeReply:
			subscribeReply = nil
			begun = true
			err = cmp.Or(a.transportErr, a.Err)
		case a := <-listenReply:
			listenReply = nil
			err = s.deliverUpdates(&a, asked)
		case <-s.client.life.Context().Done():
			err = errs.Closed
		}
	}
	return err
}

// sendAsync waits for room on the connection, as long as it would for an answer.
func (s *subscription) sendAsync(q *wire.Request) (<-chan answer, error) {
	for until := run.Now().Add(heartbeatTimeout); ; {
		answers, err := sendAsync(s.route.peer, q, run.Now().Add(heartbeatTimeout))
		if !errors.Is(err, transport.ErrBusy) || run.Now().After(until) || !s.client.life.Pause(time.Millisecond) {
			return answers, err
		}
	}
}

// takeSteps gives those of the next Subscribe. Without any watch left the subscription takes no more.
func (s *subscription) takeSteps() (steps []wire.Step, hasWatches bool) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	if len(s.watches) == 0 {
		delete(s.client.subscriptions.byPeer, s.route.peer)
		return nil, false
	}
	n := 0
	for size := 0; n < min(len(s.steps), wire.MaxSteps) && size < maxSubscribeKeyBytes; n++ {
		size += len(s.steps[n].Key)
	}
	steps, s.steps = s.steps[:n], s.steps[n:]
	return steps, true
}

func (s *subscription) deliverUpdates(a *answer, asked time.Time) error {
	all, err := wire.DecodeNews(a.Body)
	if err = cmp.Or(a.transportErr, a.Err, err); err != nil {
		return err
	}
	s.lastReplyAt = run.Now()
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	for _, n := range all {
		inbox := s.watches[n.Watch]
		select {
		case inbox <- watchUpdate{n, asked}:
		default:
			if inbox != nil { // it was not asked for
				return wire.ErrMalformed
			}
		}
	}
	return nil
}
