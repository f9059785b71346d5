package lock

import (
	"bytes"
	"context"
	"time"

	"example.com/kvstore"
)

// isEmptyQueueMarker reports whether an item is a wait queue without entries.
//
// Waiters that do not fit in a lock's front queue wait in overflow queues (segments). The front
// queue is then kept even when empty, as a marker that tells new callers to line up behind the remaining waiters.
func isEmptyQueueMarker(it kvstore.Item) bool {
	return isQueue(it) && !bytes.Contains(it.Value, newline)
}

// renewEmptyQueueIfDue keeps the lock's front queue from expiring while it is empty, and recreates it if it
// is missing. The empty queue is a marker: it tells new callers to line up behind the waiters that did not fit into
// it earlier.
//
// A queue with entries is not renewed, since its waiters may be dead. Errors are ignored, because the next waiter
// tries again.
func (q *queue) renewEmptyQueueIfDue(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	isDue := func(it kvstore.Item) bool {
		return !it.Found() || (isEmptyQueueMarker(it) && time.Until(it.Expires) < q.ttl*2/3)
	}
	current, _ := q.lock.kv.Get(ctx, q.name, kvstore.Quorum)
	if !isDue(current) {
		return
	}
	_ = q.update(ctx, true, func(it kvstore.Item) ([]queueEntry, error) {
		if !isDue(it) {
			return nil, errUnchanged
		}
		return nil, nil
	})
}

// deleteIfEmpty deletes the lock's front queue if it is empty. The empty queue was kept as a marker that
// more waiters were queued under other keys. Errors are ignored, because the queue expires anyway.
func (q *queue) deleteIfEmpty(ctx context.Context) {
	_ = q.update(ctx, false, func(it kvstore.Item) ([]queueEntry, error) {
		if !isEmptyQueueMarker(it) {
			return nil, errUnchanged
		}
		return nil, kvstore.DeleteKey
	})
}
