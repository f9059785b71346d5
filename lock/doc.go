// Package lock provides distributed locks that expire, for running a job on only one machine or electing a leader.
// They work through a node, a client, or any other kvstore.KV that supports conditional writes.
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
// A lock is a key with a TTL, which its holder renews in the background. If the holder dies, the lock is free after
// the TTL. If the holder cannot renew the lock, the channel Lost is closed before the key expires. AcquireWithNote
// stores a note with the lock, which others read with Holder.
//
// Waiters are served in order, and queue in keys that start with the lock's name and ".lock-queue". A waiter that dies
// delays the others by at most 5 s. If Options.MaxCalls refuses its calls, Acquire keeps waiting, and Try returns
// kvstore.ErrOverloaded.
//
// No expiring lock can stop a holder that was paused for longer than the TTL and then continues its work. Where
// that would do harm, send Token with each request, and have the receiver refuse a token below the highest that it
// has seen. See docs/locks.md for details.
package lock
