package cluster

import (
	"bytes"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// A write crosses to another data centre once. One owner there, the relay, gets the request and passes it
// on. Each of the others gets a small claim from the coordinator, serves the request when it has both, and
// answers the claim. So no answer goes through the relay, and an owner that it has failed says so and is sent
// the request itself (rule: claimed-relay).
//
//	opRelay   call     id 8 | op 1 | owners 1 | UID 8 of each | request
//	opPassOn  one-way  id 8 | op 1 | request
//	opClaim   call     id 8
const opRelay, opPassOn, opClaim replica.Op = 32, 33, 34

const (
	// codeNotPassedOn fails a claim whose request has not come.
	codeNotPassedOn = 200
	// claimWait is how long a claim waits for its request, and requestWait a request for a claim, which may
	// have to be repeated. The odd rest avoids ties with other timers in a simulation.
	claimWait   = 250*time.Millisecond + 43*time.Nanosecond
	requestWait = 8 * claimWait
	// maxWaitingBytes bounds both, where each counts as partOverheadBytes more.
	maxWaitingBytes, partOverheadBytes = 32 << 20, 512
)

// relayMatcher has the claims and the requests that wait for each other.
type relayMatcher struct {
	cluster *Cluster
	lastID  atomic.Uint64
	mu      struct {
		sync.Mutex
		waiting map[uint64]*pendingRelayPart // by id
		bytes   int
	}
}

// A pendingRelayPart is a claim, or else a request with its op in front.
type pendingRelayPart struct {
	claim   Request
	request []byte
	expiry  *time.Timer
}

func (rs *relayMatcher) init(c *Cluster) {
	rs.cluster = c
	rs.mu.waiting = map[uint64]*pendingRelayPart{}
	c.Handle(opRelay, rs.serveRelay)
	c.Handle(opPassOn, rs.servePassOn)
	c.Handle(opClaim, rs.serveClaim)
}

// isRelayable reports whether op is that of a write, and its request long enough to have a target.
func isRelayable(op replica.Op, request []byte) bool {
	return len(request) >= 8 && (op == replica.OpWrite || op == replica.OpCausal || op == replica.OpWriteMany)
}

// decodeRelay splits an opRelay. label is its id and op.
func decodeRelay(b []byte) (label, owners, request []byte, ok bool) {
	if len(b) < 10 || len(b) < 10+8*int(b[9]) {
		return nil, nil, nil, false
	}
	end := 10 + 8*int(b[9])
	return b[:9], b[10:end], b[end:], isRelayable(b[8], b[end:])
}

func (rs *relayMatcher) serveRelay(r Request) {
	label, owners, request, ok := decodeRelay(r.Body)
	if !ok {
		r.Answer(replica.Invalid)
		return
	}
	for uid := range slices.Chunk(owners, 8) {
		if n := rs.cluster.View().Reach(uint64At(uid, 0)); n != nil {
			_ = n.Peer.Send(opPassOn, slices.Concat(label, uid), request[8:]) // else its claim fails
		}
	}
	r.Op = label[8]
	r.Body = request
	rs.cluster.handlers[r.Op](r)
}

func (rs *relayMatcher) servePassOn(r Request) {
	if len(r.Body) > 8 && isRelayable(r.Body[8], r.Body[9:]) {
		rs.serveOrWait(uint64At(r.Body, 0), &pendingRelayPart{request: bytes.Clone(r.Body[8:])})
	}
}

func (rs *relayMatcher) serveClaim(r Request) {
	rs.serveOrWait(uint64At(r.Body, 0), &pendingRelayPart{claim: r})
}

// serveOrWait serves a request if h completes it, and otherwise has h wait for a while.
func (rs *relayMatcher) serveOrWait(id uint64, h *pendingRelayPart) {
	other, waits := rs.matchOrStore(id, h)
	if other == nil {
		if !waits {
			h.failClaim()
		}
		return
	}
	if h.request != nil {
		h, other = other, h
	}
	r := h.claim
	r.Op, r.Body, r.Arrived = other.request[0], other.request[1:], run.Now()
	rs.cluster.handlers[r.Op](r)
}

// matchOrStore takes out the half that completes h, or else puts h in if it is no duplicate and there is room.
func (rs *relayMatcher) matchOrStore(id uint64, h *pendingRelayPart) (other *pendingRelayPart, waits bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	switch other := rs.mu.waiting[id]; {
	case other != nil && (other.request == nil) != (h.request == nil):
		rs.removeLocked(id)
		return other, false
	case other != nil, rs.mu.bytes+h.size() > maxWaitingBytes:
		return nil, false
	}
	rs.mu.waiting[id], rs.mu.bytes = h, rs.mu.bytes+h.size()
	wait := claimWait
	if h.request != nil {
		wait = requestWait
	}
	h.expiry = time.AfterFunc(wait, func() { rs.expire(id, h) })
	return nil, true
}

func (rs *relayMatcher) expire(id uint64, h *pendingRelayPart) {
	rs.mu.Lock()
	waits := rs.mu.waiting[id] == h
	if waits {
		rs.removeLocked(id)
	}
	rs.mu.Unlock()
	if waits {
		h.failClaim()
	}
}

func (rs *relayMatcher) removeLocked(id uint64) {
	h := rs.mu.waiting[id]
	h.expiry.Stop()
	rs.mu.bytes -= h.size()
	delete(rs.mu.waiting, id)
}

func (h *pendingRelayPart) size() int { return partOverheadBytes + len(h.request) }

// failClaim fails a claim. Of a request nobody has to be told.
func (h *pendingRelayPart) failClaim() { h.claim.Fail(codeNotPassedOn, "") }

// What follows is the coordinator's end of a relay.

const (
	// relayPause is how long a member is no relay after it has failed as one.
	relayPause = 10 * time.Second
	// slowLinkBytesPerSecond is the bytes a second at which a request is still expected to reach its relay.
	slowLinkBytesPerSecond = 256 << 10
	// maxUnansweredBytes bounds the bytes of the writes that are kept until one far member answers. Its send queue
	// does not, since a claim is small.
	maxUnansweredBytes = 32 << 20
)

// crossCentreWrites is how the writes to a member of another data centre fare. Times are in Unix nanoseconds.
type crossCentreWrites struct {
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
		if kept > maxUnansweredBytes {
			m.failUnsent(i, transport.ErrBusy)
		} else {
			left = append(left, i)
		}
	}
	left = m.sendToRelay(left)
	for _, i := range left {
		if m.relay == nil {
			m.sendDirectly(i)
		} else {
			m.sendClaim(i)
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
	head := append(encodeUint64s(m.id), m.op, byte(len(left)))
	for _, i := range left {
		head = append(head, encodeUint64s(m.to[i].UID)...)
	}
	queued := time.Duration(relay.Health.far.unanswered.Load()) * time.Second / slowLinkBytesPerSecond
	err := relay.Peer.Call(opRelay, m.deadline, append(head, encodeUint64s(relay.UID)...), m.request[8:], completionFunc(func(reply []byte, err error) {
		m.answered.Store(true)
		m.finish(targets[at], reply, err)
	}), 0)
	if err != nil {
		return targets
	}
	m.relay, m.due = relay, now.Add(min(queued, m.deadline.Sub(now)/3))
	return left
}

// sendClaim asks target i for its answer to what the relay passes on. A claim overtakes a large request, so it is
// repeated while that may be on its way. Further copies would only make a thin link slower.
func (m *multicast) sendClaim(i int) {
	sent := run.Now()
	pending := !m.answered.Load()
	relay := &m.relay.Health.far
	m.call(i, opClaim, encodeUint64s(m.id), nil, func(reply []byte, err error) {
		switch refusal, _ := errors.AsType[*transport.RemoteError](err); {
		case refusal == nil || refusal.Code != codeNotPassedOn:
			m.finish(i, reply, err)
		case pending && m.relay.mayRelay() && (run.Now().Before(m.due) || relay.answeredAt.Load() > sent.UnixNano()):
			m.sendClaim(i)
		default:
			relay.relaysFrom.Store(run.Now().Add(relayPause).UnixNano())
			m.sendDirectly(i)
		}
	})
}

func (m *multicast) sendDirectly(i int) {
	m.call(i, m.op, encodeUint64s(m.to[i].UID), m.request[8:], func(reply []byte, err error) { m.finish(i, reply, err) })
}

func (m *multicast) call(i int, op replica.Op, head, body []byte, answered completionFunc) {
	err := m.to[i].Peer.Call(op, m.deadline, head, body, answered, 0)
	if err != nil {
		m.failUnsent(i, err)
	}
}

// failUnsent ends the write to target i with an error which says that it has had no effect there.
func (m *multicast) failUnsent(i int, why error) {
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
