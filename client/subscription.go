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

// Watches are added to a Subscribe request until their keys total at least maxSubscribeKeyBytes.
const maxSubscribeKeyBytes = 256 << 10

// subscriptions holds one subscription for each of the client's connections that carries watches.
type subscriptions struct {
	sync.Mutex // also guards each subscription's watches and commands
	byPeer     map[*transport.Peer]*subscription
}

// A subscription multiplexes all watches on one connection. Its goroutine keeps a Listen long poll pending to
// receive updates. It also sends the commands (wire.WatchCommand) that start, continue or end a watch. Only one
// Subscribe request is in flight at a time, so the commands stay in order.
type subscription struct {
	client        *Client
	route         *route
	number        uint64
	commandQueued run.Signal

	// watches maps each watch's ID to the channel for its updates. Capacity 1 is enough, because the node sends an
	// update only when the watch has asked for it.
	watches  map[uint64]chan<- watchUpdate
	commands []wire.WatchCommand

	// done is closed when the subscription ends. Other goroutines may read err and lastReplyAt only after that.
	done        chan struct{}
	err         error
	lastReplyAt time.Time
}

// A watchUpdate is a node's message for one watch. requestedAt is when the client sent the long poll that returned
// the message.
type watchUpdate struct {
	wire.WatchUpdate
	requestedAt time.Time
}

// subscribe starts a watch on the node at r. Updates are delivered to inbox.
func (c *Client) subscribe(r *route, begin wire.WatchCommand, inbox chan<- watchUpdate) (*subscription, error) {
	if !c.life.Calls.TryEnter() {
		return nil, errs.Closed
	}
	defer c.life.Calls.Leave()
	c.subscriptions.Lock()
	defer c.subscriptions.Unlock()
	s := c.subscriptions.byPeer[r.peer]
	if s == nil {
		s = &subscription{client: c, route: r, number: c.lastOperationID.Add(1), commandQueued: run.NewSignal(),
			watches: map[uint64]chan<- watchUpdate{}, done: make(chan struct{})}
		if c.subscriptions.byPeer == nil {
			c.subscriptions.byPeer = map[*transport.Peer]*subscription{}
		}
		c.subscriptions.byPeer[r.peer] = s
		c.life.Go(s.run)
	}
	s.watches[begin.Watch] = inbox
	s.commands = append(s.commands, begin)
	s.commandQueued.Set()
	return s, nil
}

// queueWatchCommand queues a request to fetch a watch's next update or to end the watch.
func (s *subscription) queueWatchCommand(step wire.WatchCommand) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	s.commands = append(s.commands, step)
	if step.End {
		delete(s.watches, step.Watch)
	}
	s.commandQueued.Set()
}

func (s *subscription) run() {
	s.err = s.pollLoop()
	s.client.subscriptions.Lock()
	if s.client.subscriptions.byPeer[s.route.peer] == s {
		delete(s.client.subscriptions.byPeer, s.route.peer)
	}
	s.client.subscriptions.Unlock()
	close(s.done)
	// Unsubscribe. If this request is lost, the subscription times out on the node.
	_, _ = sendAsync(s.route.peer, s.newSubscribeRequest(false, nil), time.Now().Add(heartbeatTimeout))
}

func (s *subscription) newSubscribeRequest(first bool, steps []wire.WatchCommand) *wire.Request {
	return &wire.Request{
		Op: wire.Subscribe, Number: s.number, RequestEntry: wire.RequestEntry{Value: wire.AppendWatchCommands(nil, first, steps)},
	}
}

// pollLoop sends queued watch commands and receives updates until a request fails or no watches remain.
func (s *subscription) pollLoop() (err error) {
	// Each channel is nil unless its request is in flight.
	var subscribeReply, listenReply <-chan replyOrError
	var asked time.Time
	for begun := false; err == nil; {
		if subscribeReply == nil {
			steps, left := s.takeWatchCommands()
			if !left {
				return nil
			}
			if len(steps) > 0 {
				subscribeReply, err = s.sendAsync(s.newSubscribeRequest(!begun, steps))
			}
		}
		if listenReply == nil && begun && err == nil {
			asked = time.Now()
			listenReply, err = s.sendAsync(&wire.Request{Op: wire.Listen, Number: s.number})
		}
		if err != nil {
			break
		}
		select {
		case <-s.commandQueued:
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

// sendAsync sends q, retrying for up to heartbeatTimeout while the connection is busy.
func (s *subscription) sendAsync(q *wire.Request) (<-chan replyOrError, error) {
	for until := time.Now().Add(heartbeatTimeout); ; {
		answers, err := sendAsync(s.route.peer, q, time.Now().Add(heartbeatTimeout))
		if !errors.Is(err, transport.ErrBusy) || time.Now().After(until) || !s.client.life.SleepUnlessStopped(time.Millisecond) {
			return answers, err
		}
	}
}

// takeWatchCommands dequeues the commands for the next Subscribe request. If no watches remain, it unregisters the
// subscription so that no new watch can join it.
func (s *subscription) takeWatchCommands() (steps []wire.WatchCommand, hasWatches bool) {
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	if len(s.watches) == 0 {
		delete(s.client.subscriptions.byPeer, s.route.peer)
		return nil, false
	}
	n := 0
	for size := 0; n < min(len(s.commands), wire.MaxSteps) && size < maxSubscribeKeyBytes; n++ {
		size += len(s.commands[n].Key)
	}
	steps, s.commands = s.commands[:n], s.commands[n:]
	return steps, true
}

func (s *subscription) deliverUpdates(a *replyOrError, requestedAt time.Time) error {
	all, err := wire.DecodeWatchUpdates(a.Body)
	if err = cmp.Or(a.transportErr, a.Err, err); err != nil {
		return err
	}
	s.lastReplyAt = time.Now()
	s.client.subscriptions.Lock()
	defer s.client.subscriptions.Unlock()
	for _, n := range all {
		inbox := s.watches[n.Watch]
		select {
		case inbox <- watchUpdate{n, requestedAt}:
		default:
			if inbox != nil {
				// The inbox is full, so the node has sent an update that was not requested.
				return wire.ErrMalformed
			}
		}
	}
	return nil
}
