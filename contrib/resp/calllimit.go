package resp

import (
	"context"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

// nextCallContext returns ctx for the command's next call to the node. The node's MaxCalls may refuse only the first call,
// which ends the command. A later refusal would waste the earlier calls, or leave a write half done.
func (r *request) nextCallContext(ctx context.Context) context.Context {
	if r.hasCalledNode {
		return bridge.ContinueCall(ctx)
	}
	r.hasCalledNode = true
	return ctx
}

// admitParallelWrites lets the node's MaxCalls refuse a multi-key write as a whole. Its subrequests run concurrently, so none
// of them can be the first call.
func (r *request) admitParallelWrites() error {
	// A read of no keys does no I/O, and the shared call keeps it out of the node's metrics.
	_, err := r.server.db.GetMany(r.server.node.ShareCall(r.ctx), nil, kvstore.One)
	return err
}
