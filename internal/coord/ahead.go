package coord

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
)

const (
	// maxAhead is how many writes may be ahead before their callers are held back.
	maxAhead = 512
	// holdFor bounds how long one is.
	holdFor = 100 * time.Millisecond
)

// A lead counts the writes that are ahead: acknowledged at a low level, while a majority of their
// owners in this data centre has yet to answer. Callers that wait for no other node would
// otherwise fill the queues to those, and what overflows would become hints.
type lead struct {
	writes atomic.Int32
	// stuck says that a caller was held in vain, and that no write has caught up since.
	stuck atomic.Bool
}

// isAheadLocked reports whether too few near owners have the write, and more may get it.
func (c *writeCall) isAheadLocked() bool {
	var near, acked, pending int
	for i, a := range c.tally.answers {
		if !c.targets[i].Near {
			continue
		}
		near++
		if !a.Done {
			pending++
		} else if a.Err == nil {
			acked++
		}
	}
	return pending > 0 && acked < replica.Majority(near)
}

// holdBackLocked counts an acknowledged write that is ahead. If too many are, it waits until this
// one has caught up, without mu.
func (c *writeCall) holdBackLocked(ctx context.Context, deadline time.Time) {
	if c.ahead = c.isAheadLocked(); !c.ahead {
		return
	}
	if c.lead.writes.Add(1) <= maxAhead || c.lead.stuck.Load() {
		return
	}
	now := run.Now()
	if deadline.Sub(now) < 2*holdFor {
		return // a success must not come too late
	}
	c.waiting, c.deadline = true, now.Add(holdFor)
	c.mu.Unlock()
	c.awaitAndLock(ctx.Done())
	if c.ahead && ctx.Err() == nil {
		c.lead.stuck.Store(true)
	}
}

// catchUpLocked takes an answer to a write that is ahead.
func (c *writeCall) catchUpLocked(a ack) {
	if c.ahead = c.isAheadLocked(); c.ahead {
		return
	}
	c.lead.writes.Add(-1)
	if a.err == nil && c.lead.stuck.Load() {
		c.lead.stuck.Store(false)
	}
	c.wakeLocked()
}
