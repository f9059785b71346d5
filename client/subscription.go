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

// stepBytes bounds the keys of one Subscribe, but for one more.
const stepBytes = 256 << 10

// subscriptions are those of a client, one for each connection that carries watches.
type subscriptions struct {
	sync.Mutex // guards the subscriptions too
	by         map[*transport.Peer]*subscription
}

// A subscription has the watches of one connection. Its goroutine keeps a Listen pending, and
// sends their steps, one Subscribe at a time so that they stay in order.
type subscription struct {
	client  *Client
	route   *route
	number  uint64
	stepped run.Signal

	watches map[uint64]chan<- news // capacity 1, which is all that the node may send
	steps   []wire.Step

	// over is closed when it has ended, with err. It had last heard from the node then.
	over  chan struct{}
	err   error
	heard time.Time
}

// news are those of a watch, with when the Listen was sent that brought them.
type news struct {
	wire.News
	asked time.Time
}

// subscribe begins a watch over a route. Its news come to the inbox.
func (c *Client) subscribe(r *route, begin wire.Step, inbox chan<- news) (*subscription, error) {
	if !c.life.Calls.Enter() {
		return nil, errs.Closed
	}
	defer c.life.Calls.Leave()
	c.subscriptions.Lock()
	defer c.subscriptions.Unlock()
	s := c.subscriptions.by[r.peer]
	if s == nil {
		s = &subscription{client: c, route: r, number: c.conversations.Add(1), stepped: run.NewSignal(),
			watches: map[uint64]chan<- news{}, over: make(chan struct{})}
		if c.subscriptions.by == nil {
			c.subscriptions.by = map[*transport.Peer]*subscription{}
		}
		c.subscriptions.by[r.peer] = s
		c.life.Go(s.keep)
	}
	s.watches[begin.Watch], s.steps = inbox, append(s.steps, begin)
	s.stepped.Set()
	return s, nil
}

// step asks for the next news of a watch, or ends it.
func (s *subscription) step(step wire.Step) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	s.steps = append(s.steps, step)
	if step.End {
		delete(s.watches, step.Watch)
	}
	s.stepped.Set()
}

func (s *subscription) keep() {
	s.err = s.converse()
	s.client.subscriptions.Lock()
	if s.client.subscriptions.by[s.route.peer] == s {
		delete(s.client.subscriptions.by, s.route.peer)
	}
	s.client.subscriptions.Unlock()
	close(s.over)
	_, _ = post(s.route.peer, s.request(false, nil), run.Now().Add(answerWithin)) // else the node gives up by itself
}

func (s *subscription) request(first bool, steps []wire.Step) *wire.Request {
	return &wire.Request{Op: wire.Subscribe, Number: s.number, Entry: wire.Entry{Value: wire.AppendSteps(nil, first, steps)}}
}

// converse goes on until a call fails, or no watch is left.
func (s *subscription) converse() (err error) {
	var confirmed, told <-chan answer // nil unless that call is pending
	var asked time.Time
	for begun := false; err == nil; {
		if confirmed == nil {
			steps, left := s.takeSteps()
			if !left {
				return nil
			}
			if len(steps) > 0 {
				confirmed, err = s.post(s.request(!begun, steps))
			}
		}
		if told == nil && begun && err == nil {
			asked = run.Now()
			told, err = s.post(&wire.Request{Op: wire.Listen, Number: s.number})
		}
		if err != nil {
			break
		}
		select {
		case <-s.stepped:
		case a := <-confirmed:
			confirmed = nil
			begun = true
			err = cmp.Or(a.lost, a.Err)
		case a := <-told:
			told = nil
			err = s.deliver(&a, asked)
		case <-s.client.life.Context().Done():
			err = errs.Closed
		}
	}
	return err
}

// post waits for room on the connection, as long as it would for an answer.
func (s *subscription) post(q *wire.Request) (<-chan answer, error) {
	for until := run.Now().Add(answerWithin); ; {
		answers, err := post(s.route.peer, q, run.Now().Add(answerWithin))
		if !errors.Is(err, transport.ErrBusy) || run.Now().After(until) || !s.client.life.Pause(time.Millisecond) {
			return answers, err
		}
	}
}

// takeSteps gives those of the next Subscribe. Without any watch left the subscription takes no more.
func (s *subscription) takeSteps() (steps []wire.Step, left bool) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	if len(s.watches) == 0 {
		delete(s.client.subscriptions.by, s.route.peer)
		return nil, false
	}
	n := 0
	for size := 0; n < min(len(s.steps), wire.MaxSteps) && size < stepBytes; n++ {
		size += len(s.steps[n].Key)
	}
	steps, s.steps = s.steps[:n], s.steps[n:]
	return steps, true
}

func (s *subscription) deliver(a *answer, asked time.Time) error {
	all, err := wire.DecodeNews(a.Body)
	if err = cmp.Or(a.lost, a.Err, err); err != nil {
		return err
	}
	s.heard = run.Now()
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	for _, n := range all {
		inbox := s.watches[n.Watch]
		select {
		case inbox <- news{n, asked}:
		default:
			if inbox != nil { // it was not asked for
				return wire.ErrMalformed
			}
		}
	}
	return nil
}
