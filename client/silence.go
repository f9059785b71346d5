package client

import (
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
)

const (
	// unresponsiveAfter is how much longer the client waits for any reply from a node once a request is overdue.
	// After that, the client avoids the node.
	unresponsiveAfter = 200 * time.Millisecond
	// probeAfter is the silence after which a node may be probed. It leaves a healthy node time to answer.
	probeAfter = unresponsiveAfter / 2
)

// checkSilence marks the node as unresponsive if it has sent nothing for too long while a request was overdue.
//
// The result of a slow Update function can wait at a healthy node until another function returns, so the node is
// probed first. Avoiding it would spread the key's Updates over several nodes, whose ballots then compete.
func (r *route) checkSilence(op wire.Op, silence time.Duration) {
	carriesFunctionResult := op == wire.Next || op == wire.Stop
	switch {
	case silence > unresponsiveAfter:
		r.health.unresponsive.Store(true)
	case silence >= probeAfter && carriesFunctionResult:
		r.sendProbe()
	}
}

// sendProbe asks the node to stop an operation that does not exist, which nodes of all versions answer immediately.
func (r *route) sendProbe() {
	q := wire.Request{Op: wire.Stop}
	// A probe that cannot be sent is treated like one that is not answered.
	_ = r.peer.Call(uint8(q.Op), run.Now().Add(heartbeatTimeout), nil, q.Append(nil), probeCompletion{r}, 0)
}

// A probeCompletion records any answer to a probe as a reply from the node.
type probeCompletion struct{ route *route }

func (p probeCompletion) Complete(_ uint64, _ []byte, err error) {
	if err == nil {
		p.route.health.recordReply(monotonicNow())
	}
}
