package kvtest

import (
	"sync"
	"time"

	"example.com/kvstore/transport"
)

// A Link is one direction of the network between two zones or data centres.
type Link struct {
	// Name tells links apart: all messages on links of one name share its bandwidth.
	Name string
	// Delay is what a message takes on it, on top of all other delays.
	Delay time.Duration
	// BytesPerSecond is its bandwidth; 0 is any. Messages wait for it in the order in which they were sent.
	BytesPerSecond int64
	// Loss is the share of messages that it loses, on top of Options.Loss.
	Loss float64
}

// queues tell when each link has sent what waits for it.
type queues struct {
	sync.Mutex
	free map[string]time.Duration
}

func (c *Cluster) linkOf(l transport.Link) Link {
	if c.o.Link == nil {
		return Link{}
	}
	from, to, ofClient := c.ends(l)
	if ofClient {
		return Link{}
	}
	return c.o.Link(from.Index, to.Index)
}

// queue is how long a message waits for its link, and takes to get on it.
func (c *Cluster) queue(l transport.Link, bytes int) time.Duration {
	link := c.linkOf(l)
	if link.BytesPerSecond <= 0 {
		return 0
	}
	c.queues.Lock()
	defer c.queues.Unlock()
	free := max(c.queues.free[link.Name], c.Now()) + time.Duration(bytes)*time.Second/time.Duration(link.BytesPerSecond)
	c.queues.free[link.Name] = free
	return (free - c.Now()).Truncate(time.Duration(len(c.nodes) * len(c.nodes))) // which keeps what align has done
}
