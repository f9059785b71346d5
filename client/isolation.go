package client

import (
	"errors"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

// defaultProbeKey is read if no call has been overdue at the node. The key need not exist.
const defaultProbeKey = "kvstore-client-probe"

// pauseAfterFalseAlarm is how long a node is not suspected again after its first probe has found no isolation. Calls may
// keep failing for other reasons, such as the level All while an owner is down, and probes then only add load.
const pauseAfterFalseAlarm = 10 * time.Second

// The tag of a probe tells which key it reads.
const (
	tagDefaultKey = iota
	tagOverdueKey
)

// An isolationCheck finds out whether a node at which calls keep failing is cut off from the other members.
//
// Such a node still answers heartbeats and looks ready, so callers would keep paying for the discovery that it cannot
// serve them. The client instead reads a key there after each heartbeat, until the node reaches a quorum again.
type isolationCheck struct {
	// isSuspected is set when the node's circuit breaker opens. Only a suspected node is probed.
	isSuspected atomic.Bool
	// isIsolated is set if the latest probe found no quorum.
	isIsolated atomic.Bool
	isProbing  atomic.Bool
	// falseAlarmAt is when a first probe last found no isolation, or nil.
	falseAlarmAt atomic.Pointer[time.Time]
	// key is the key of the latest overdue call, or nil. A client with limited grants may not read defaultProbeKey.
	key atomic.Pointer[string]
	// wasDenied is indexed by tag. A denied probe is not repeated, because each one puts a warning in the audit log.
	wasDenied [2]atomic.Bool
}

func (c *isolationCheck) setProbeKey(key string) { c.key.Store(&key) }

// suspect starts the probes, unless the node has recently been suspected wrongly.
func (c *isolationCheck) suspect() {
	if at := c.falseAlarmAt.Load(); at == nil || time.Since(*at) >= pauseAfterFalseAlarm {
		c.isSuspected.Store(true)
	}
}

// probeIfSuspected sends a probe unless one is in flight. It does not wait for the answer.
func (c *isolationCheck) probeIfSuspected(peer *transport.Peer) {
	if !c.isSuspected.Load() {
		return
	}
	q := wire.Request{Op: wire.Get}
	q.Key = defaultProbeKey
	tag := uint64(tagDefaultKey)
	if key := c.key.Load(); key != nil {
		q.Key = *key
		tag = tagOverdueKey
	}
	if c.wasDenied[tag].Load() || !c.isProbing.CompareAndSwap(false, true) {
		return
	}
	// An outage of another data centre is no reason to prefer one local node to another.
	q.Level = coord.LocalQuorum
	if err := peer.Call(uint8(q.Op), time.Now().Add(wire.Heartbeat), nil, q.Append(nil), c, tag); err != nil {
		c.isProbing.Store(false)
	}
}

// Complete receives a probe's reply from the transport.
func (c *isolationCheck) Complete(tag uint64, reply []byte, err error) {
	answer := decodeReplyOrError(reply, err)
	isIsolated := showsIsolation(answer)
	wasIsolated := c.isIsolated.Swap(isIsolated)
	switch {
	case errors.Is(answer.Err, ErrDenied):
		c.wasDenied[tag].Store(true)
	case !isIsolated && !wasIsolated:
		c.falseAlarmAt.Store(new(time.Now()))
	}
	c.isSuspected.Store(isIsolated)
	c.isProbing.Store(false)
}

// showsIsolation reports whether a probe has failed for lack of a quorum. A refusal, such as for overload or for
// missing grants, says nothing about the other members, and ends the probes.
func showsIsolation(answer replyOrError) bool {
	return errs.IsAny(answer.transportErr, transport.ErrDeadline) || errs.IsAny(answer.Err, errs.Unavailable, errs.Timeout)
}
