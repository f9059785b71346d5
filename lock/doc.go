// Package lock has locks with a time limit, for one job on one machine or one leader among many. They
// stand on conditional writes, and work through a node, a client or any other kvstore.KV that keeps those.
//
//	l, err := lock.Acquire(ctx, db, "locks/nightly", 30*time.Second)
//	if err != nil {
//		return err
//	}
//	defer l.Release(ctx)
//	held, stop := context.WithCancel(ctx)
//	defer stop()
//	context.AfterFunc(l.Context(), stop) // held ends with ctx, or when the lock is lost
//	return work(held, l.Token())
//
// A lock is the key of its name, with a TTL. Its holder renews it in the background. If the holder dies
// the lock is free after the TTL; if it cannot renew, Lost tells it before that. Waiters queue in further
// keys, and are served in turn. AcquireWithNote stores a note with the lock, and Holder tells it to others.
//
// No lock with a time limit can stop a holder that was paused for longer, and goes on as if nothing had
// happened. Where that would do harm, send Token with each request, and let the receiver refuse a token
// below the highest that it has seen. docs/locks.md has more.
package lock
