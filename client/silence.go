package client

import (
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

const (
	// unresponsiveAfter is how much longer the client waits for any reply from a node once a request is overdue.
	// After that, the client avoids the node.
	unresponsiveAfter = 200 * time.Millisecond
	// probeAfter is the silence after which a node may be probed. It leaves a healthy node time to answer.
	probeAfter = unresponsiveAfter / 2
)

// A silenceCheck decides whether one overdue request shows that its node is unresponsive.
//
// The result of a slow Update function can wait at a healthy node until another function returns, so the node is
// probed first. Avoiding it would spread the key's Updates over several nodes, whose ballots then compete.
type silenceCheck struct {
	probe <-chan replyOrError // nil until the probe has been sent
	// waitsForKey is set once the probe has succeeded. The request's delay then says nothing about the node.
	waitsForKey bool
}

// check marks r's node as unresponsive if it has been silent for too long since the request became overdue.
func (s *silenceCheck) check(t *task, r *route, op wire.Op, silentFor time.Duration) {
	select {
	case answer := <-s.probe:
		s.waitsForKey = answer.transportErr == nil && answer.Err == nil
	default:
	}
	if s.waitsForKey {
		return
	}
	carriesFunctionResult := op == wire.Next || op == wire.Stop
	switch {
	case silentFor > unresponsiveAfter:
		r.health.unresponsive.Store(true)
		r.health.isolation.setProbeKey(t.key)
	case silentFor >= probeAfter && carriesFunctionResult && s.probe == nil:
		s.probe = t.sendProbe(r)
	}
}

// sendProbe reads the task's key through r. Such a read does not wait for Update functions. Unlike a ping, it does
// wait if the node is cut off from the other owners.
func (t *task) sendProbe(r *route) <-chan replyOrError {
	q := wire.Request{Op: wire.Get}
	q.Key = t.key
	q.Level = coord.Quorum
	if t.local {
		q.Level = coord.LocalQuorum
	}
	// A probe that cannot be sent is treated like one that gets no answer.
	answers, _ := sendAsync(r.peer, &q, time.Now().Add(heartbeatTimeout))
	return answers
}
