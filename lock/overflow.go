package lock

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"example.com/kvstore"
)

const (
	// segmentSize is the number of waiters in each segment of the overflow queue. It must be the same in all
	// versions.
	segmentSize = 64
	// maxSegments limits how many segments of a lock's queue a waiter searches for earlier waiters. It may overtake
	// waiters beyond that limit.
	maxSegments = 256
	// A lock's first waiters join its front queue, and the rest overflow into segments numbered from 0. frontIndex
	// stands for the front queue in that numbering.
	frontIndex = -1
	// counterTTL is the TTL of the key that gives waiters their sequence numbers. The TTL removes the key if all
	// waiters die without deleting it.
	counterTTL = time.Hour
	// counterFormat is the format of the counter's value, which contains the next waiter's sequence number.
	counterFormat = "next waiter %d"
)

// An overflowQueue is one waiter's view of the back of a long wait queue. A lock's first waiters share one key, the
// front queue. When that is full, each further waiter takes a sequence number from a shared counter. The number
// selects a segment, which is a queue in its own key:
//
//	lock <- front queue <- segment 0 <- segment 1 <- ...
//
// A hand-over changes one queue and wakes only the waiters in it, so its cost does not depend on the backlog.
type overflowQueue struct {
	lock             *lockKey
	arrivalNumber    int64
	counterRenewedAt time.Time
}

func (o *overflowQueue) arrivalCounterKey() string {
	return o.lock.nameWithSuffix(queueSuffix + ".next")
}

// queueName returns the key of a segment, or of the front queue.
func (o *overflowQueue) queueName(index int64) string {
	if index == frontIndex {
		return o.lock.nameWithSuffix(queueSuffix)
	}
	return o.lock.nameWithSuffix(queueSuffix + "." + strconv.FormatInt(index, 10))
}

// segmentIndex returns the index of the waiter's own segment.
func (o *overflowQueue) segmentIndex() int64 { return o.arrivalNumber / segmentSize }

// takeArrivalNumber increments the shared counter to get this waiter's sequence number. It returns the segment
// that the waiter must now join, and the updated counter.
func (o *overflowQueue) takeArrivalNumber(ctx context.Context) (*queue, kvstore.Item, error) {
	counter, err := o.updateArrivalCounter(ctx, func(next int64) int64 { return next + 1 })
	if err != nil {
		return nil, counter, err
	}
	next, err := decodeArrivalCounter(counter)
	if err != nil {
		return nil, counter, err
	}
	o.arrivalNumber = next - 1
	// The entry must be unique, but sequence numbers repeat if their counter is reset. A short prefix of the
	// waiter's random ID distinguishes waiters with the same number.
	self := queueEntry{ticket: uint64(next), contender: o.lock.contenderID()[:8]}
	segment := &queue{lock: o.lock, name: o.queueName(o.segmentIndex()), self: self, ttl: maxQueueTTL}
	segment.waitersAhead = int(o.arrivalNumber % segmentSize) // This is an estimate until the waiter has read the segment.
	return segment, counter, nil
}

// renewArrivalCounterIfDue extends the TTL of the counter that numbers a lock's waiters. Otherwise the counter could
// expire during a long wait in which no new waiter increments it.
func (o *overflowQueue) renewArrivalCounterIfDue(ctx context.Context) {
	if time.Since(o.counterRenewedAt) < counterTTL/3 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	// After an error the renewal is still due, so the next call retries it.
	_, _ = o.updateArrivalCounter(ctx, func(next int64) int64 { return max(next, o.arrivalNumber+1) })
}

// readArrivalCounter reads the counter that numbers the lock's waiters. If the key is absent, it returns a zero Item and
// no error.
func (o *overflowQueue) readArrivalCounter(ctx context.Context) (kvstore.Item, error) {
	counter, err := o.lock.kv.Get(ctx, o.arrivalCounterKey(), kvstore.Quorum)
	if errors.Is(err, kvstore.ErrNotFound) {
		return kvstore.Item{}, nil
	}
	return counter, err
}

func (o *overflowQueue) updateArrivalCounter(ctx context.Context, change func(next int64) int64) (kvstore.Item, error) {
	counter, err := o.lock.kv.Update(ctx, o.arrivalCounterKey(), func(it kvstore.Item) ([]byte, error) {
		next, err := decodeArrivalCounter(it)
		if err != nil {
			return nil, err
		}
		return fmt.Appendf(nil, counterFormat, change(next)), nil
	}, kvstore.Strong, kvstore.TTL(counterTTL))
	if err == nil {
		o.counterRenewedAt = time.Now()
	}
	return counter, err
}

// deleteArrivalCounterIfIdle deletes the overflow queue's sequence counter if that queue has no waiters left. New callers
// then join the front queue again. It returns false if it finds waiters, or if MaxCalls refuses the search, which is
// the only error.
func (o *overflowQueue) deleteArrivalCounterIfIdle(ctx context.Context, counter kvstore.Item) (idle bool, refusal error) {
	next, _ := decodeArrivalCounter(counter) // An invalid counter is treated as absent.
	if next == 0 {
		return true, nil
	}
	_, last, err := o.findLastQueueSegment(ctx, 0, (next-1)/segmentSize)
	if exceedsCallLimit(err) {
		return false, err
	}
	if last.Found() {
		return false, nil
	}
	if err == nil {
		err = o.lock.kv.Delete(ctx, o.arrivalCounterKey(), kvstore.IfUnchanged(counter.Version), kvstore.Strong)
	}
	newer, _ := conflictingItem(err)
	return !newer.Found(), nil
}

// findLastQueueSegment returns the index and contents of the last existing segment of the lock's wait queue with an
// index in [low, high]. It returns a zero Item if there is no such segment.
func (o *overflowQueue) findLastQueueSegment(ctx context.Context, low, high int64) (int64, kvstore.Item, error) {
	low = max(low, high-maxSegments)
	// Search backwards in growing batches. The segment at index high usually exists, so one read is often enough.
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

var errNotACounter = errors.New("lock: the queue's counter key has an unexpected value")

// decodeArrivalCounter returns the next waiter's sequence number, which is 0 if there is no counter.
func decodeArrivalCounter(it kvstore.Item) (int64, error) {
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
