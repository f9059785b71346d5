package lock

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// A queuePosition records where a contender waits: in the front queue, which holds the first maxQueued waiters, or
// in a segment of the overflow queue behind it.
type queuePosition struct {
	front    *queue
	overflow overflowQueue
	// queue is where the contender waits now: the front queue or an overflow segment.
	queue *queue
	// joined is set once the caller has entered the lock's front queue or has tried to enter its overflow queue.
	joined bool
}

func newQueuePosition(k *lockKey) queuePosition {
	front := newFrontQueue(k)
	return queuePosition{front: front, overflow: overflowQueue{lock: k}, queue: front}
}

func (p *queuePosition) isInOverflowSegment() bool { return p.queue != p.front }

// findEndOfQueue determines how many waiters are ahead of a new caller, and sets front.full if the caller must join
// the overflow queue. A key that cannot be read counts as absent. The only error is a refusal because of MaxCalls.
func (p *queuePosition) findEndOfQueue(ctx context.Context) (refusal error) {
	exists, refusal := p.front.readPosition(ctx)
	if !exists || p.front.full || p.front.listed {
		return refusal
	}
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	counter, err := p.overflow.readArrivalCounter(ctx)
	if exceedsCallLimit(err) {
		return err
	}
	if err != nil {
		// The read fails if the store is unavailable, or if the lock's name is too long to form the counter's key.
		// In both cases, assume that nobody waits in the overflow queue.
		return nil
	}
	next, _ := decodeArrivalCounter(counter) // An invalid counter is treated as absent.
	if next == 0 {
		return nil
	}
	// Treat the front queue as full while the overflow queue has waiters, so that new callers do not overtake them.
	p.front.full = true
	if !p.front.mayHaveOverflow {
		// The front queue was not seen to be nearly full, so the overflow queue's counter may be left over from
		// waiters that died. Join the overflow queue only if it really has waiters.
		var idle bool
		idle, refusal = p.overflow.deleteArrivalCounterIfIdle(ctx, counter)
		p.front.full = !idle
	}
	return refusal
}

// moveToOverflow reserves a place at the end of the overflow queue, where callers wait when the lock's front queue
// is full. If that fails, it pauses and then checks whether the front queue has room again.
func (p *queuePosition) moveToOverflow(ctx context.Context) {
	// Leave the current queue first, in case a write of unknown outcome has added the waiter to it.
	p.leave(ctx)
	p.queue = p.front
	p.joined = true
	segment, counter, err := p.overflow.takeArrivalNumber(ctx)
	if err == nil {
		p.queue = segment
		p.front.mayHaveOverflow = true
		// The waiter renews its overflow segment and the lock's front queue together, so give both the same TTL.
		p.front.ttl = segment.ttl
		// The waiter may later join the front queue, which is sorted by ticket. Use the timestamp of the counter's
		// update as its ticket, so that it sorts behind everyone who is already there.
		p.front.self.ticket = fencingToken(counter.Version)
		return
	}
	if errors.Is(err, kvstore.ErrClosed) {
		// The store is closed, so stop trying to join the overflow queue. The next attempt to take the lock reports
		// the error.
		p.front.full = false
		return
	}
	// Thousands of callers may have failed together, so their retries are spread widely.
	jitter := time.Duration(run.MixBits(uint64(time.Now().UnixNano())) % uint64(maxQueueTTL/2))
	if run.Pause(ctx, maxBackoff+jitter) != nil {
		return
	}
	// If the queue's read is refused, the front queue still counts as full, and the caller tries again.
	if kvstore.Retryable(err) || kvstore.OutcomeOf(err) == kvstore.Unknown {
		_ = p.findEndOfQueue(ctx)
	} else {
		_, _ = p.front.readPosition(ctx)
	}
}

// joinOrRenewQueue adds the waiter to its queue if necessary. If the waiter is first in line, it also keeps the queue's
// keys from expiring.
func (p *queuePosition) joinOrRenewQueue(ctx context.Context) {
	renewal := p.queue.listed
	congested := p.queue.addOrRenewEntry(ctx)
	if congested && !p.joined {
		// Too many callers are trying to join the front queue at once, so use the overflow queue instead. The front
		// queue is a single key, and retrying would delay the update that gives the next waiter its turn.
		p.front.full = true
	}
	p.joined = p.joined || p.queue.listed
	if !p.isInOverflowSegment() || !renewal || p.queue.waitersAhead > 0 {
		return
	}
	p.overflow.renewArrivalCounterIfDue(ctx)
	if p.queue.serving {
		// This waiter is next in line, so treat it as the head of the front queue and add it there too. Nobody
		// else renews the front queue while the lock is held, and new callers would overtake this waiter if it expired.
		p.front.waitersAhead = 0
		p.front.mayBeListed = true
		p.front.addOrRenewEntry(ctx)
	}
}

// leave removes the waiter from its queues. If nobody else waits for the lock, it also deletes the keys that send
// new callers to the overflow queue.
func (p *queuePosition) leave(ctx context.Context) {
	emptied := p.front.leave(ctx)
	if p.isInOverflowSegment() {
		emptied = p.queue.leave(ctx)
	}
	if emptied && p.front.mayHaveOverflow {
		counter, err := p.overflow.readArrivalCounter(ctx)
		if err != nil {
			return // The queue's keys have TTLs, so the cleanup can be skipped.
		}
		idle, _ := p.overflow.deleteArrivalCounterIfIdle(ctx, counter)
		if idle {
			p.front.deleteIfEmpty(ctx)
			return
		}
	}
	if p.isInOverflowSegment() && p.queue.serving && p.queue.waitersAhead == 0 {
		p.front.renewEmptyQueueIfDue(ctx)
	}
}

// leaveInBackground removes the lock's new holder from its queues without blocking. It returns a channel that is
// closed when the attempt has ended, or nil if the holder never joined a queue.
func (p *queuePosition) leaveInBackground(ctx context.Context) <-chan struct{} {
	if !p.queue.mayBeListed {
		return nil
	}
	p.queue.gotLock = true
	left := make(chan struct{})
	go func() {
		defer close(left)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		p.leave(ctx)
	}()
	return left
}
