package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// A place is where a contender waits: in the front queue, or in a segment of the overflow.
type place struct {
	front    *queue
	overflow overflow
	queue    *queue // either front or a segment
	joined   bool   // the waiter has been listed, or has been sent to the overflow
}

func newPlace(k *key) place {
	front := newFrontQueue(k)
	return place{front: front, overflow: overflow{lock: k}, queue: front}
}

func (p *place) inSegment() bool { return p.queue != p.front }

// findEnd finds out where the line of waiters ends. A key that cannot be read counts as absent.
func (p *place) findEnd(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	items, err := p.front.lock.kv.GetMany(ctx, []string{p.front.name, p.overflow.counterName()}, kvstore.Quorum)
	if len(items) != 2 || (err != nil && ctx.Err() == nil && !kvstore.Retryable(err)) {
		p.front.read(ctx) // The counter's name may be too long, or outside the caller's grant.
		return
	}
	p.front.see(items[0])
	counter := items[1]
	next, _ := decodeCounter(counter) // A value that is no counter has no waiters.
	if next == 0 || p.front.listed {
		return
	}
	// While the overflow has waiters, a free place in the front queue is not for newcomers.
	p.front.full = true
	if !isQueue(items[0]) {
		idle := p.overflow.deleteCounterIfIdle(ctx, counter)
		p.front.full = !idle
	}
}

// moveToOverflow assigns the waiter to the last segment. After a failure it pauses and reads the front queue again.
func (p *place) moveToOverflow(ctx context.Context) {
	p.leave(ctx) // A write with an unknown outcome may have listed the waiter after all.
	p.queue = p.front
	p.joined = true
	segment, counter, err := p.overflow.draw(ctx)
	if err == nil {
		p.queue = segment
		p.front.self.ticket = tokenOf(counter.Version) // All who are in the front queue now come first.
		return
	}
	if errors.Is(err, kvstore.ErrClosed) {
		p.front.full = false // The next attempt at the lock returns the error.
		return
	}
	// Thousands may have failed together, so the retries are spread widely.
	jitter := time.Duration(run.Mix(uint64(run.Now().UnixNano())) % uint64(maxLease/2))
	if run.Pause(ctx, maxBackoff+jitter) != nil {
		return
	}
	if kvstore.Retryable(err) || kvstore.OutcomeOf(err) == kvstore.Unknown {
		p.findEnd(ctx)
	} else {
		p.front.read(ctx)
	}
}

// enterOrRenew lists the waiter in its queue, or renews the keys that the first waiter of a queue is responsible for.
func (p *place) enterOrRenew(ctx context.Context) {
	renewal := p.queue.listed
	congested := p.queue.enter(ctx)
	if congested && !p.joined {
		p.front.full = true // A crowd has arrived at once, and a retry would delay the hand-overs further.
	}
	p.joined = p.joined || p.queue.listed
	if !p.inSegment() || !renewal || p.queue.ahead > 0 {
		return
	}
	p.overflow.renewCounterIfDue(ctx)
	if p.queue.serving {
		// Contenders up to version 0.6.0 see only the front queue, and could win every race for the lock.
		p.front.ahead = 0
		p.front.inDoubt = true
		p.front.enter(ctx)
	}
}

// leave removes the waiter's entries, and the counter if this was the last waiter of the overflow.
func (p *place) leave(ctx context.Context) {
	p.front.leave(ctx)
	if !p.inSegment() {
		return
	}
	emptied := p.queue.leave(ctx)
	if !emptied {
		return
	}
	counter, err := p.front.lock.kv.Get(ctx, p.overflow.counterName(), kvstore.Quorum)
	if err == nil {
		p.overflow.deleteCounterIfIdle(ctx, counter)
	}
}

// leaveInBackground calls leave for a waiter that has got the lock, and need not wait for that. It returns a channel
// that is closed when the waiter has left or has given that up, or nil if it has never entered a queue.
func (p *place) leaveInBackground(ctx context.Context) <-chan struct{} {
	if !p.queue.inDoubt {
		return nil
	}
	left := make(chan struct{})
	go func() {
		defer close(left)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer cancel()
		p.leave(ctx)
	}()
	return left
}
