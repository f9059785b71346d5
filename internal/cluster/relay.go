package cluster

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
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
	// maxWaitingBytes bounds both, where each counts as waitingBytes more.
	maxWaitingBytes, waitingBytes = 32 << 20, 512
)

// relays has the claims and the requests that wait for each other.
type relays struct {
	*Cluster
	lastID atomic.Uint64
	mu     struct {
		sync.Mutex
		waiting map[uint64]*half // by id
		bytes   int
	}
}

// A half is a claim, or else a request with its op in front.
type half struct {
	claim   Request
	request []byte
	expiry  *time.Timer
}

func (rs *relays) init(c *Cluster) {
	rs.Cluster, rs.mu.waiting = c, map[uint64]*half{}
	c.Handle(opRelay, rs.serveRelay)
	c.Handle(opPassOn, rs.servePassOn)
	c.Handle(opClaim, rs.serveClaim)
}

// relayable reports whether op is that of a write, and its request long enough to have a target.
func relayable(op replica.Op, request []byte) bool {
	return len(request) >= 8 && (op == replica.OpWrite || op == replica.OpCausal || op == replica.OpWriteMany)
}

// decodeRelay splits an opRelay. label is its id and op.
func decodeRelay(b []byte) (label, owners, request []byte, ok bool) {
	if len(b) < 10 || len(b) < 10+8*int(b[9]) {
		return nil, nil, nil, false
	}
	end := 10 + 8*int(b[9])
	return b[:9], b[10:end], b[end:], relayable(b[8], b[end:])
}

func (rs *relays) serveRelay(r Request) {
	label, owners, request, ok := decodeRelay(r.Body)
	if !ok {
		r.Answer(replica.Invalid)
		return
	}
	for uid := range slices.Chunk(owners, 8) {
		if n := rs.View().Reach(word(uid, 0)); n != nil {
			_ = n.Peer.Send(opPassOn, slices.Concat(label, uid), request[8:]) // else its claim fails
		}
	}
	r.Op, r.Body = label[8], request
	rs.handlers[r.Op](r)
}

func (rs *relays) servePassOn(r Request) {
	if len(r.Body) > 8 && relayable(r.Body[8], r.Body[9:]) {
		rs.meet(word(r.Body, 0), &half{request: bytes.Clone(r.Body[8:])})
	}
}

func (rs *relays) serveClaim(r Request) { rs.meet(word(r.Body, 0), &half{claim: r}) }

// meet serves a request if h completes it, and otherwise has h wait for a while.
func (rs *relays) meet(id uint64, h *half) {
	other, waits := rs.pair(id, h)
	if other == nil {
		if !waits {
			h.giveUp()
		}
		return
	}
	if h.request != nil {
		h, other = other, h
	}
	r := h.claim
	r.Op, r.Body, r.Arrived = other.request[0], other.request[1:], run.Now()
	rs.handlers[r.Op](r)
}

// pair takes out the half that completes h, or else puts h in if it is no duplicate and there is room.
func (rs *relays) pair(id uint64, h *half) (other *half, waits bool) {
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

func (rs *relays) expire(id uint64, h *half) {
	rs.mu.Lock()
	waits := rs.mu.waiting[id] == h
	if waits {
		rs.removeLocked(id)
	}
	rs.mu.Unlock()
	if waits {
		h.giveUp()
	}
}

func (rs *relays) removeLocked(id uint64) {
	h := rs.mu.waiting[id]
	h.expiry.Stop()
	rs.mu.bytes -= h.size()
	delete(rs.mu.waiting, id)
}

func (h *half) size() int { return waitingBytes + len(h.request) }

// giveUp fails a claim. Of a request nobody has to be told.
func (h *half) giveUp() { h.claim.Fail(codeNotPassedOn, "") }
