package cluster

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// This file is the coordinator's end of a relay: see relay.go.

const (
	// relayPause is how long a member is no relay after it has failed as one.
	relayPause = 10 * time.Second
	// thinLink is the bytes a second at which a request is still expected to reach its relay.
	thinLink = 256 << 10
	// maxUnanswered bounds the bytes of the writes that are kept until one far member answers. Its send queue
	// does not, since a claim is small.
	maxUnanswered = 32 << 20
)

// farWrites is how the writes to a member of another data centre fare. Times are in Unix nanoseconds.
type farWrites struct {
	unanswered atomic.Int64 // bytes
	answeredAt atomic.Int64
	relaysFrom atomic.Int64 // it is no relay before
}

// SharesLink reports whether one copy of a write can reach both members.
func (n *Node) SharesLink(other *Node) bool {
	return !n.Near && n.Centre == other.Centre && !other.Near && n.SparesLinks() && other.SparesLinks()
}

func (n *Node) mayRelay() bool { return run.Now().UnixNano() >= n.Health.far.relaysFrom.Load() }

// A multicast is one write on its way to members that share a link.
type multicast struct {
	to       []*Node
	op       replica.Op
	request  []byte
	deadline time.Time
	done     func(i int, reply []byte, err error)

	id       uint64
	relay    *Node
	due      time.Time   // when the request has reached the relay even over a thin link
	answered atomic.Bool // the relay has, or its call has failed
}

// Multicast sends one write, which begins with the UID of its target, to members that share a link. It keeps
// the request's memory. done is called once for each of them, as a transport.Completion is, perhaps at once.
func (c *Cluster) Multicast(to []*Node, op replica.Op, request []byte, deadline time.Time, done func(i int, reply []byte, err error)) {
	m := &multicast{to: to, op: op, request: request, deadline: deadline, done: done, id: run.Mix(c.store.Self.Actor + c.relays.lastID.Add(1))}
	var left []int
	for i, n := range to {
		kept := n.Health.far.unanswered.Add(int64(len(request)))
		if kept > maxUnanswered {
			m.unsent(i, transport.ErrBusy)
		} else {
			left = append(left, i)
		}
	}
	left = m.sendToRelay(left)
	for _, i := range left {
		if m.relay == nil {
			m.sendDirectly(i)
		} else {
			m.claim(i)
		}
	}
}

// sendToRelay makes one of the targets the relay for the others, if it can. It gives those that are still to be asked.
func (m *multicast) sendToRelay(targets []int) (left []int) {
	at := slices.IndexFunc(targets, func(i int) bool { return m.to[i].mayRelay() })
	if at < 0 || len(targets) == 1 {
		return targets
	}
	relay, now := m.to[targets[at]], run.Now()
	left = slices.Concat(targets[:at], targets[at+1:])
	head := append(words(m.id), m.op, byte(len(left)))
	for _, i := range left {
		head = append(head, words(m.to[i].UID)...)
	}
	queued := time.Duration(relay.Health.far.unanswered.Load()) * time.Second / thinLink
	err := relay.Peer.Call(opRelay, m.deadline, append(head, words(relay.UID)...), m.request[8:], completion(func(reply []byte, err error) {
		m.answered.Store(true)
		m.finish(targets[at], reply, err)
	}), 0)
	if err != nil {
		return targets
	}
	m.relay, m.due = relay, now.Add(min(queued, m.deadline.Sub(now)/3))
	return left
}

// claim asks target i for its answer to what the relay passes on. A claim overtakes a large request, so it is
// repeated while that may be on its way. Further copies would only make a thin link slower.
func (m *multicast) claim(i int) {
	sent, pending, relay := run.Now(), !m.answered.Load(), &m.relay.Health.far
	m.call(i, opClaim, words(m.id), nil, func(reply []byte, err error) {
		switch refusal, _ := errors.AsType[*transport.RemoteError](err); {
		case refusal == nil || refusal.Code != codeNotPassedOn:
			m.finish(i, reply, err)
		case pending && m.relay.mayRelay() && (run.Now().Before(m.due) || relay.answeredAt.Load() > sent.UnixNano()):
			m.claim(i)
		default:
			relay.relaysFrom.Store(run.Now().Add(relayPause).UnixNano())
			m.sendDirectly(i)
		}
	})
}

func (m *multicast) sendDirectly(i int) {
	m.call(i, m.op, words(m.to[i].UID), m.request[8:], func(reply []byte, err error) { m.finish(i, reply, err) })
}

func (m *multicast) call(i int, op replica.Op, head, body []byte, answered completion) {
	err := m.to[i].Peer.Call(op, m.deadline, head, body, answered, 0)
	if err != nil {
		m.unsent(i, err)
	}
}

// unsent ends the write to target i with an error which says that it has had no effect there.
func (m *multicast) unsent(i int, why error) {
	if errors.Is(why, transport.ErrBusy) {
		m.finish(i, nil, &transport.RemoteError{Code: uint8(replica.Overloaded)})
	} else {
		m.finish(i, nil, transport.ErrDown)
	}
}

func (m *multicast) finish(i int, reply []byte, err error) {
	far := &m.to[i].Health.far
	far.unanswered.Add(-int64(len(m.request)))
	if err == nil {
		far.answeredAt.Store(run.Now().UnixNano())
	}
	m.done(i, reply, err)
}
