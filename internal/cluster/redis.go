package cluster

import "example.com/kvstore/replica"

// Redis servers keep pipelines in order with these messages, which contrib/resp encodes and serves.
const (
	OpHold        replica.Op = 73
	OpServesRedis replica.Op = 74
)

// SetRedisHandler sets the handler for OpHold and OpServesRedis, or removes it if serve is nil. Unlike Handle, it may be
// called at any time.
func (c *Cluster) SetRedisHandler(serve func(Request)) { c.redisHandler.Store(&serve) }

func (c *Cluster) passToRedis(r Request) {
	if serve := c.redisHandler.Load(); serve != nil && *serve != nil {
		(*serve)(r)
		return
	}
	r.ReplyWithStatus(replica.NotOwner)
}

// Boot returns the number that identifies this start of the node in handshakes.
func (c *Cluster) Boot() uint64 { return c.store.Self.Actor }
