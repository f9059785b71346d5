package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// A queuePosition records where a contender waits: in the front queue, or in a segment of the overflow.
type queuePosition struct {
	front    *queue
	overflow overflowQueue
	queue    *queue // either front or a segment
	// joined is set once the waiter has been listed in a queue or sent to the overflow.
	joined bool
}

func newQueuePosition(k *lockKey) queuePosition {
	front := newFrontQueue(k)
	return queuePosition{front: front, overflow: overflowQueue{lock: k}, queue: front}
}

func (p *queuePosition) isInOverflowSegment() bool { return p.queue != p.front }

// findEndOfQueue determines how many waiters are ahead of a newcomer, and sets front.full if it must go to the
// overflow. A key that cannot be read counts as absent.
func (p *queuePosition) findEndOfQueue(ctx context.Context) {
	exists := p.front.readPosition(ctx)
	if !exists || p.front.full || p.front.listed {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	counter, err := p.overflow.readCounter(ctx)
	if err != nil {
		return // The counter is unavailable, or its name is too long.
	}
	next, _ := decodeCounter(counter) // An invalid counter is treated as absent.
	if next == 0 {
		return
	}
	// While the overflow has waiters, a free place in the front queue is not for newcomers.
	p.front.full = true
	if !p.front.mayHaveOverflow {
		// The front queue is short, so the counter may be left over from waiters that have died.
		idle := p.overflow.deleteCounterIfIdle(ctx, counter)
		p.front.full = !idle
	}
}

// moveToOverflow assigns the waiter to the last segment. After a failure it pauses and reads the front queue again.
func (p *queuePosition) moveToOverflow(ctx context.Context) {
	p.leave(ctx) // A write with an unknown outcome may have listed the waiter after all.
	p.queue = p.front
	p.joined = true
	segment, counter, err := p.overflow.takeSequenceNumber(ctx)
	if err == nil {
		p.queue = segment
		p.front.mayHaveOverflow = true
		// The waiter renews the front queue only as often as its segment.
		p.front.ttl = segment.ttl
		// This ticket puts the waiter behind everybody who is in the front queue now.
		p.front.self.ticket = fencingToken(counter.Version)
		return
	}
	if errors.Is(err, kvstore.ErrClosed) {
		p.front.full = false // The next attempt at the lock returns the error.
		return
	}
	// Thousands of callers may have failed together, so their retries are spread widely.
	jitter := time.Duration(run.Mix(uint64(run.Now().UnixNano())) % uint64(maxQueueTTL/2))
	if run.Pause(ctx, maxBackoff+jitter) != nil {
		return
	}
	if kvstore.Retryable(err) || kvstore.OutcomeOf(err) == kvstore.Unknown {
		p.findEndOfQueue(ctx)
	} else {
		p.front.readPosition(ctx)
	}
}

// enterOrRenew lists the waiter in its queue, or renews the keys that the first waiter of a queue is responsible for.
func (p *queuePosition) enterOrRenew(ctx context.Context) {
	renewal := p.queue.listed
	congested := p.queue.addOrRenewEntry(ctx)
	if congested && !p.joined {
		// Many callers have arrived at once. Go to the overflow, since a retry would delay the hand-overs further.
		p.front.full = true
	}
	p.joined = p.joined || p.queue.listed
	if !p.isInOverflowSegment() || !renewal || p.queue.waitersAhead > 0 {
		return
	}
	p.overflow.renewCounterIfDue(ctx)
	if p.queue.serving {
		// Contenders up to version 0.6.0 see only the front queue, and could win every race for the lock.
		p.front.waitersAhead = 0
		p.front.mayBeListed = true
		p.front.addOrRenewEntry(ctx)
	}
}

// leave removes the waiter's entries. The last waiter of a backlog also deletes the counter and the marker.
func (p *queuePosition) leave(ctx context.Context) {
	emptied := p.front.leave(ctx)
	if p.isInOverflowSegment() {
		emptied = p.queue.leave(ctx)
	}
	if emptied && p.front.mayHaveOverflow {
		counter, err := p.overflow.readCounter(ctx)
		if err != nil {
			return // The counter and the marker expire by themselves.
		}
		idle := p.overflow.deleteCounterIfIdle(ctx, counter)
		if idle {
			p.front.deleteOverflowMarker(ctx)
			return
		}
	}
	if p.isInOverflowSegment() && p.queue.serving && p.queue.waitersAhead == 0 {
		p.front.renewOverflowMarkerIfDue(ctx)
	}
}

// leaveInBackground calls leave for a waiter that has got the lock, and need not wait for that. It returns a channel
// that is closed when the waiter has left or has given that up, or nil if it has never entered a queue.
func (p *queuePosition) leaveInBackground(ctx context.Context) <-chan struct{} {
	if !p.queue.mayBeListed {
		return nil
	}
	left := make(chan struct{})
	go func() {
		defer close(left)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		p.leave(ctx)
	}()
	return left
}
