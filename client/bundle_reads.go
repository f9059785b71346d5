package client

import (
	"context"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// bundledReadWeight is how much a multi-key read adds to a node's count of in-flight writes. The weight makes the
// client turn to another node after 16 such reads, which is as many as a node runs concurrently for one connection.
const bundledReadWeight = maxBundleWrites / 16

// runBundledRead is like runWithRetries, for a short read of many keys that any owner of the given key hash may
// coordinate. A busy client sends such reads to the same node, as it does with writes.
func (t *task) runBundledRead(token uint64, attempt func(*route) error) error {
	inFlight := t.client.bundling.reads.Add(1)
	defer t.client.bundling.reads.Add(-1)
	if inFlight >= minWritesToBundle {
		t.bundled = true
		t.token = token
	}
	return t.runWithRetries(func(r *route) error {
		r.health.writes.Add(bundledReadWeight)
		defer r.health.writes.Add(-bundledReadWeight)
		return attempt(r)
	})
}

// fetchScanPage requests one page of a scan. The first page of a key group is short, so a busy client may
// concentrate such requests on one replica; see runBundledRead.
func (c *Client) fetchScanPage(ctx context.Context, q *wire.Request, p *wire.Reply) error {
	if !q.IsStartOfKeyGroupScan() || !canAnyOwnerCoordinate(&q.RequestEntry) {
		return c.do(ctx, coord.OpScan, q, p)
	}
	t, err := c.beginTask(ctx, coord.OpScan, q.Key, q.Level)
	if err != nil {
		return err
	}
	token, _ := group.TokenRange(string(q.Value))
	return t.runBundledRead(token, func(r *route) error { return t.sendAndReceive(r, q, p) })
}

// allNodesOwnEverything reports whether the cluster is so small that each node has a replica of each key.
func (t *routingTable) allNodesOwnEverything() bool {
	return t.ring != nil && len(t.ring.Owners(0)) == len(t.ring.Nodes())
}
