package client

import (
	"cmp"
	"context"
	"time"

	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/wire"
)

func init() {
	bridge.ClusterID = func(client any) string { return client.(*Client).clusterID() }
	bridge.ClusterTime = func(ctx context.Context, client any) (time.Time, error) { return client.(*Client).clusterTime(ctx) }
}

func (c *Client) clusterID() (id string) {
	for _, r := range c.members.table.Load().routes {
		id = cmp.Or(id, r.ClusterID)
	}
	return id
}

// clusterTime asks a node for its time. Like Status, it gets an answer even from a node that is not ready.
func (c *Client) clusterTime(ctx context.Context) (time.Time, error) {
	table := c.members.table.Load()
	node := table.defaultNode
	if len(table.routes) > 0 {
		node = cmp.Or(table.routeTo(node), table.routes[0]).Node
	}
	var p wire.Reply
	t, r, err := c.Node(node).prepareCall(ctx)
	if err == nil {
		err = t.sendAndReceive(r, &wire.Request{Op: wire.Status}, &p)
	}
	if err != nil || p.Number == 0 {
		return time.Time{}, err
	}
	return time.UnixMilli(int64(p.Number)), nil
}
