package lock

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

const (
	// segmentSize is how many consecutive numbers share a segment. Contenders of all versions must agree on it.
	segmentSize = 64
	// maxSegments limits how far back a waiter searches for earlier waiters. It may overtake those beyond that.
	maxSegments = 256
	// frontIndex stands for the front queue among the indexes of segments.
	frontIndex = -1
	// counterTTL is how long the counter stays after its waiters have died.
	counterTTL = time.Hour
	// counterFormat is the counter's value, which contains the next number to be drawn.
	counterFormat = "next waiter %d"
)

// An overflowQueue is one waiter's handle on the keys that order the waiters for whom the front queue has no room.
// Each of them draws a number from a counter, and waits in the segment for that number, which is a queue of its own:
//
//	lock <- front queue <- segment 0 <- segment 1 <- ...
//
// A hand-over changes one queue and wakes only the waiters in it, so its cost does not depend on the backlog.
type overflowQueue struct {
	lock             *lockKey
	sequenceNumber   int64     // the number that this waiter has drawn
	counterRenewedAt time.Time // when this waiter last wrote the counter
}

func (o *overflowQueue) counterName() string { return o.lock.nameWithSuffix(queueSuffix + ".next") }

// queueName returns the key of a segment, or of the front queue.
func (o *overflowQueue) queueName(index int64) string {
	if index == frontIndex {
		return o.lock.nameWithSuffix(queueSuffix)
	}
	return o.lock.nameWithSuffix(queueSuffix + "." + strconv.FormatInt(index, 10))
}

// segmentIndex returns the index of the waiter's own segment.
func (o *overflowQueue) segmentIndex() int64 { return o.sequenceNumber / segmentSize }

// takeSequenceNumber takes the next number from the counter. It returns the segment that the waiter must now enter, and the
// updated counter.
func (o *overflowQueue) takeSequenceNumber(ctx context.Context) (*queue, kvstore.Item, error) {
	counter, err := o.updateCounter(ctx, func(next int64) int64 { return next + 1 })
	if err != nil {
		return nil, counter, err
	}
	next, err := decodeCounter(counter)
	if err != nil {
		return nil, counter, err
	}
	o.sequenceNumber = next - 1
	// The ticket is unique until the counter starts again, so a part of the contender's ID is enough.
	self := queueEntry{ticket: uint64(next), contender: o.lock.contenderID()[:8]}
	segment := &queue{lock: o.lock, name: o.queueName(o.segmentIndex()), self: self, ttl: maxQueueTTL}
	segment.waitersAhead = int(o.sequenceNumber % segmentSize) // queue.enter corrects this estimate.
	return segment, counter, nil
}

// renewCounterIfDue keeps the counter from expiring during a long wait in which nobody else arrives.
func (o *overflowQueue) renewCounterIfDue(ctx context.Context) {
	if run.Since(o.counterRenewedAt) < counterTTL/3 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	// After an error the renewal is still due, so the next call retries it.
	_, _ = o.updateCounter(ctx, func(next int64) int64 { return max(next, o.sequenceNumber+1) })
}

// readCounter returns the counter's item, which is not Found if there is no counter.
func (o *overflowQueue) readCounter(ctx context.Context) (kvstore.Item, error) {
	counter, err := o.lock.kv.Get(ctx, o.counterName(), kvstore.Quorum)
	if errors.Is(err, kvstore.ErrNotFound) {
		return kvstore.Item{}, nil
	}
	return counter, err
}

func (o *overflowQueue) updateCounter(ctx context.Context, change func(next int64) int64) (kvstore.Item, error) {
	counter, err := o.lock.kv.Update(ctx, o.counterName(), func(it kvstore.Item) ([]byte, error) {
		next, err := decodeCounter(it)
		if err != nil {
			return nil, err
		}
		return fmt.Appendf(nil, counterFormat, change(next)), nil
	}, kvstore.Strong, kvstore.TTL(counterTTL))
	if err == nil {
		o.counterRenewedAt = run.Now()
	}
	return counter, err
}

// deleteCounterIfIdle deletes the counter if no segment has a waiter, which sends newcomers to the front queue again.
// It reports false if it has found waiters.
func (o *overflowQueue) deleteCounterIfIdle(ctx context.Context, counter kvstore.Item) (idle bool) {
	next, _ := decodeCounter(counter) // An invalid counter is treated as absent.
	if next == 0 {
		return true
	}
	_, last, err := o.findLastQueue(ctx, 0, (next-1)/segmentSize)
	if last.Found() {
		return false
	}
	if err == nil {
		err = o.lock.kv.Delete(ctx, o.counterName(), kvstore.IfUnchanged(counter.Version))
	}
	newer, _ := conflictingItem(err)
	return !newer.Found()
}

// findLastQueue returns the existing queue with the highest index in [low, high]. The item is not Found if there is
// none.
func (o *overflowQueue) findLastQueue(ctx context.Context, low, high int64) (int64, kvstore.Item, error) {
	low = max(low, high-maxSegments)
	// The first key usually exists, so the batches start small.
	for batch := int64(1); high >= low; batch *= 16 {
		var names []string
		for index := high; index >= low && index > high-batch; index-- {
			names = append(names, o.queueName(index))
		}
		items, err := o.lock.kv.GetMany(ctx, names, kvstore.Quorum)
		if err != nil {
			return 0, kvstore.Item{}, err
		}
		for i, it := range items {
			if isQueue(it) {
				return high - int64(i), it, nil
			}
		}
		high -= batch
	}
	return 0, kvstore.Item{}, nil
}

var errNotACounter = errors.New("lock: the key of the queue's counter has another value")

// decodeCounter returns the next number to be drawn, which is 0 if there is no counter.
func decodeCounter(it kvstore.Item) (int64, error) {
	if !it.Found() {
		return 0, nil
	}
	var next int64
	_, err := fmt.Sscanf(string(it.Value), counterFormat, &next)
	if err != nil || next < 0 {
		return 0, errNotACounter
	}
	return next, nil
}
