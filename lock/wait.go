package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// awaitChance waits until it is worth trying again after an attempt has failed. It fails if ctx ends.
//
// A waiter keeps its place only while another contender is in its way. One whose writes fail lets the
// queue expire, so that it does not hold up those who could take the lock.
func (c *claim) awaitChance(ctx context.Context, failure error) error {
	if !errors.Is(failure, ErrHeld) {
		return c.pause(ctx)
	}
	if holder, ok := conflictOf(failure); ok {
		c.queue.drawTicket(holder)
	}
	for ctx.Err() == nil {
		q := c.queue
		if c.inSegment() || (!q.full && !q.needsWrite()) {
			c.arrival.end() // The waiter's place in the order is settled.
		}
		switch {
		case q.full:
			c.moveToOverflow(ctx)
		case q.needsWrite():
			c.enterOrRenew(ctx)
		case q.ahead > 0:
			c.awaitMove(ctx)
			if q.ahead == 0 && q.listed && q.serving { // A brief holder is done by the time that it has left the queue.
				return nil
			}
		case !q.serving:
			mayTry := c.awaitPredecessor(ctx)
			if q.serving {
				c.front.renewMarkerIfDue(ctx) // The front queue may have expired, or have a short TTL.
			}
			if mayTry {
				return nil
			}
		default:
			switch c.watchHolder(ctx, q.untilRenewal()) {
			case ended:
				return nil
			case unsure:
				if !c.hurried { // The lock has often become free between the attempt and the watch.
					c.hurried = true
					return nil
				}
				return c.pause(ctx)
			}
		}
	}
	return run.ContextErr(ctx)
}

// pause waits a little longer each time.
func (c *claim) pause(ctx context.Context) error {
	c.pauses++
	return run.Pause(ctx, c.backoff(c.pauses-1))
}

// awaitMove waits until the waiter is the first or has to enter the queue. Without a watch it looks once.
func (c *claim) awaitMove(ctx context.Context) {
	q := c.queue
	before := c.queue.ahead
	stays := func() bool { return q.ahead > 0 && !q.needsWrite() }
	c.watchWhile(ctx, q.name, func(it kvstore.Item) bool {
		q.see(it)
		return stays()
	})
	if stays() && c.pause(ctx) == nil {
		q.read(ctx)
	}
	if q.ahead < before {
		c.pauses = q.ahead // The lock is idle while its next holder pauses, so those in front look more often.
	}
}

// watchHolder watches for as long as another holds the lock, up to a limit. Only a write decides who has it.
func (c *claim) watchHolder(ctx context.Context, limit time.Duration) sight {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return c.watchWhile(ctx, c.name, func(it kvstore.Item) bool {
		return it.Found() && !it.Expires.IsZero() && !c.owns(it)
	})
}

// A sight is what a watch has shown of a state that a waiter wants to end.
type sight int

const (
	unsure sight = iota // there is no watch, it does not know, or it never showed the state
	lasts               // the state lasted until the context ended
	ended
)

// watchWhile watches a key for as long as its item meets the condition.
func (c *claim) watchWhile(ctx context.Context, name string, condition func(kvstore.Item) bool) sight {
	watcher, ok := c.kv.(kvstore.Watcher)
	if !ok {
		return unsure
	}
	seen := unsure
	for e, err := range watcher.Watch(ctx, kvstore.Key(name)) {
		var it kvstore.Item
		switch {
		case err != nil && ctx.Err() != nil:
			return seen
		case err != nil, e.Kind == kvstore.Stale:
			return unsure
		case e.Kind == kvstore.Stored:
			it = e.Item
		case e.Kind == kvstore.CaughtUp && seen == lasts:
			continue
		}
		switch met := condition(it); {
		case !met && seen == lasts:
			return ended
		case !met:
			return unsure
		}
		seen = lasts
	}
	return unsure
}
