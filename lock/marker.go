package lock

import (
	"bytes"
	"context"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// isOverflowMarker reports whether an item is a front queue without entries. The empty queue is kept as a marker
// that tells new callers to look for waiters in the overflow segments. Without it, new callers would overtake those
// waiters. Versions up to 0.6.0 treat the marker as an ordinary empty queue.
func isOverflowMarker(it kvstore.Item) bool {
	return isQueue(it) && !bytes.Contains(it.Value, newline)
}

// renewOverflowMarkerIfDue writes an empty front queue, which signals that the overflow segments have waiters. It
// writes only if that marker is absent or a third of its TTL has passed. It never renews a queue with entries,
// whose waiters may be dead. Errors are ignored, because the next waiter tries again.
func (q *queue) renewOverflowMarkerIfDue(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	isDue := func(it kvstore.Item) bool {
		return !it.Found() || (isOverflowMarker(it) && it.Expires.Sub(run.Now()) < q.ttl*2/3)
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

// deleteOverflowMarker deletes the front queue if it has no entries. Errors are ignored, because the key expires
// anyway.
func (q *queue) deleteOverflowMarker(ctx context.Context) {
	_ = q.update(ctx, false, func(it kvstore.Item) ([]queueEntry, error) {
		if !isOverflowMarker(it) {
			return nil, errUnchanged
		}
		return nil, kvstore.DeleteKey
	})
}
