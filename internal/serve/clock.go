package serve

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
)

var (
	errLate       = fmt.Errorf("%w: the node has read the write after its deadline", errs.NotReady)
	errOtherClock = fmt.Errorf("%w: the write was meant for another node, or an earlier start of this one", errs.NotReady)
)

// A clock is the monotonic time since the node started. Clients give the deadlines of writes by
// it: the transport's deadline counts from when a request is read, which at a node that was frozen
// is long after the client has given up (rule: not-late).
type clock struct {
	id     uint64 // differs between nodes, and between starts of one
	origin time.Time
}

func newClock(node string) clock {
	now := run.Now()
	return clock{id: digest(wire.Layout{Node: node, Clock: uint64(now.UnixNano())}), origin: now}
}

// read is never 0.
func (k *clock) read(now time.Time) time.Duration { return max(now.Sub(k.origin), 1) }

// left is the time until the earlier of the call's two deadlines.
func (c *call) left(now time.Time) time.Duration {
	left := c.deadline.Sub(now)
	if d := c.q.Deadline; d.Clock != 0 {
		left = min(left, max(d.At, 0)-c.server.clock.read(now))
	}
	return left
}

// late gives the refusal of a write that must not begin any more. That has a reading, since the
// client may still be waiting and only have had a poor one.
func (c *call) late(now time.Time) (p wire.Reply, late bool) {
	switch k, d := &c.server.clock, c.q.Deadline; {
	case d.Clock == 0:
		return p, false
	case d.Clock != k.id:
		return failed(errOtherClock), true
	case k.read(now) < d.At:
		return p, false
	default:
		c.server.cluster.ExpiredRequests.Add(1)
		p = failed(errLate)
		p.Reading = k.read(now)
		return p, true
	}
}
