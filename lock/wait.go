package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/watch"
)

// awaitNextAttempt waits until it is worth trying for the lock again. It returns an error only if ctx ends.
//
// After ErrHeld, it waits in the lock's queue. After any other error it just backs off and lets its queue entry
// expire, so that a waiter whose writes fail does not block the others.
func (c *contender) awaitNextAttempt(ctx context.Context, attemptErr error) error {
	if !errors.Is(attemptErr, ErrHeld) {
		return c.backOff(ctx)
	}
	if holder, ok := conflictingItem(attemptErr); ok {
		c.queue.assignTicket(holder)
	}
	for ctx.Err() == nil {
		q := c.queue
		if c.isInOverflowSegment() || (!q.full && !q.needsJoinOrRenewal()) {
			// A process limits how many of its callers join the queue at once. This waiter has its position, so let
			// the next caller proceed.
			c.joinPermit.releasePermit()
		}
		switch {
		case q.full:
			c.moveToOverflow(ctx)
		case q.needsJoinOrRenewal():
			c.joinOrRenewQueue(ctx)
		case c.shouldLeaveOverloadedQueue(ctx):
			return c.leaveQueueAndWaitUntilEmpty(ctx)
		case q.waitersAhead > 0:
			c.awaitHeadOfQueue(ctx)
			if q.waitersAhead == 0 && q.listed && q.serving {
				// This waiter has just become first in line. Try the lock before setting up a watch, because it may
				// already be free.
				return nil
			}
		case !q.serving:
			mayTry := c.awaitEarlierWaiters(ctx)
			if q.serving {
				// This waiter is in the overflow queue, and everyone ahead of it has left. New callers look for the
				// overflow queue only if the front queue's key exists. Keep that key from expiring, or they would
				// jump the line.
				c.front.renewEmptyQueueIfDue(ctx)
			}
			if mayTry {
				return nil
			}
		default:
			switch c.watchHolder(ctx, q.timeUntilRenewal()) {
			case conditionEnded:
				return nil
			case conditionUnknown:
				if !c.retriedWithoutPause {
					// The watch may have ended because the lock has just been released, so retry at once. Do this
					// only once, to avoid spinning if watches keep failing.
					c.retriedWithoutPause = true
					return nil
				}
				return c.backOff(ctx)
			}
		}
	}
	return run.TranslateContextErr(ctx)
}

// backOff pauses, a little longer with each call.
func (c *contender) backOff(ctx context.Context) error {
	c.backoffExponent++
	return run.Pause(ctx, c.retryDelay(c.backoffExponent-1))
}

// awaitHeadOfQueue waits until the waiter is first in its queue. If no watch is available, it pauses and polls the
// queue once instead.
//
// It returns early if the waiter must rejoin the queue. It may also return shortly before ctx's deadline, so that a
// waiter far from the head can leave an overloaded queue.
func (c *contender) awaitHeadOfQueue(ctx context.Context) {
	q := c.queue
	before := c.queue.waitersAhead
	c.wasFarFromHead = c.wasFarFromHead || before >= protectedWaiters
	stays := func() bool {
		return q.waitersAhead > 0 && !q.needsJoinOrRenewal() && !c.shouldLeaveOverloadedQueue(ctx)
	}
	watching := ctx
	if at, ok := c.timeToLeaveOverloadedQueue(ctx); ok && q.waitersAhead >= protectedWaiters && time.Now().Before(at) {
		var cancel context.CancelFunc
		watching, cancel = context.WithDeadline(ctx, at)
		defer cancel()
	}
	c.watchWhile(watching, q.name, func(it kvstore.Item) bool {
		q.updatePosition(it)
		return stays()
	})
	if stays() && watching.Err() == nil {
		if err := c.backOff(ctx); err == nil {
			_, _ = q.readPosition(ctx) // After a refusal, the caller polls again.
		}
	}
	if q.waitersAhead < before {
		// Shorten the backoff as the waiter nears the head. A free lock stays idle until the first waiter polls.
		c.backoffExponent = q.waitersAhead
	}
}

// watchHolder waits until nobody else holds the lock, the timeout expires, or the watch fails. The result is only a
// hint, since only a conditional write decides who gets the lock.
func (c *contender) watchHolder(ctx context.Context, timeout time.Duration) watchResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.watchWhile(ctx, c.name, func(it kvstore.Item) bool {
		return it.Found() && !it.Expires.IsZero() && !c.isOwnWrite(it)
	})
}

// A watchResult is the outcome of watching a key for as long as its value meets a condition.
type watchResult int

const (
	// conditionUnknown means that the watch cannot tell whether the condition has changed. Either the watch failed
	// or fell behind, or it never saw the condition hold.
	conditionUnknown watchResult = iota
	// conditionHolds means that the condition held until the context ended.
	conditionHolds
	// conditionEnded means that the condition held at first and then became false.
	conditionEnded
)

// watchWhile watches a key for as long as its item meets the condition.
func (c *contender) watchWhile(ctx context.Context, name string, condition func(kvstore.Item) bool) watchResult {
	watcher, ok := c.kv.(kvstore.Watcher)
	if !ok {
		return conditionUnknown
	}
	seen := conditionUnknown
	// A lock needs only a majority. At a default level of All, the watch would miss hand-overs while an owner is down.
	for e, err := range watcher.Watch(watch.CapAtQuorum(ctx), kvstore.Key(name)) {
		var it kvstore.Item
		switch {
		case err != nil && ctx.Err() != nil:
			return seen
		case err != nil, e.Kind == kvstore.Stale:
			return conditionUnknown
		case e.Kind == kvstore.Stored:
			it = e.Item
		case e.Kind == kvstore.CaughtUp && seen == conditionHolds:
			continue
		}
		switch met := condition(it); {
		case !met && seen == conditionHolds:
			return conditionEnded
		case !met:
			return conditionUnknown
		}
		seen = conditionHolds
	}
	return conditionUnknown
}
