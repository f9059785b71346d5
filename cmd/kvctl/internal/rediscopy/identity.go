package rediscopy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
)

// An Identity tells whether a server is really the Redis port of a kvstore node, and of which.
type Identity struct {
	IsKVStore bool
	// ClusterID is empty for versions up to 0.8.0. Such a server is known only by redisNodeIDs.
	ClusterID    string
	redisNodeIDs map[string]bool
}

// Identify asks the server what it is. kvstore always allows INFO, so a server that forbids it is something else.
func (c *Client) Identify(ctx context.Context) Identity {
	id := Identity{redisNodeIDs: map[string]bool{}}
	servers, _ := c.readInfo(ctx, "server")
	for _, info := range servers {
		id.IsKVStore = id.IsKVStore || info["server_name"] == "kvstore"
		if clusterID := info["kvstore_cluster_id"]; clusterID != "" {
			id.ClusterID = clusterID
		}
	}
	if id.IsKVStore && id.ClusterID == "" {
		for _, slots := range c.redis.ClusterSlots(ctx).Val() {
			for _, node := range slots.Nodes {
				id.redisNodeIDs[node.ID] = true
			}
		}
	}
	return id
}

// HasMemberNamed reports whether a cluster without a ClusterID has a member with this node ID.
func (id Identity) HasMemberNamed(nodeID string) bool {
	sum := sha256.Sum256([]byte(nodeID))
	return id.redisNodeIDs[hex.EncodeToString(sum[:20])]
}
