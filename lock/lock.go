package lock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// ErrLost says that a lock ended before its Release: it could not be renewed in time, or its key was
// deleted or overwritten. Another may have held it since.
var ErrLost = errors.New("lock: lost")

var errReleased = fmt.Errorf("lock: released: %w", context.Canceled)

// patience bounds how long Release keeps trying.
const patience = 10 * time.Second

// A Lock is a lock that was taken. Its methods may be called from any goroutine.
type Lock struct {
	key   *key
	token uint64
	ctx   context.Context // ends with the lock
	end   context.CancelCauseFunc
	// leftQueue is closed when the holder is no longer among the waiters. It is nil if the holder never was.
	leftQueue <-chan struct{}

	mu       sync.Mutex
	version  kvstore.Version // of the last write that is known to have taken effect
	sent     moment          // when the last write that succeeded was sent
	failure  error           // of the last renewal
	renewal  *time.Timer
	deadline *time.Timer

	releasing run.Semaphore // held by one Release at a time
	tried     bool          // a Release has failed, and may have deleted the key
	removed   bool          // one has done its work
	result    error         // and has returned this
}

// hold begins to renew a lock that a write has taken.
func hold(ctx context.Context, k *key, version kvstore.Version, sent moment) *Lock {
	l := &Lock{key: k, token: tokenOf(version), version: version, sent: sent, releasing: run.NewSemaphore(1)}
	l.ctx, l.end = context.WithCancelCause(context.WithoutCancel(ctx))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal = time.AfterFunc(l.untilRenewal(), l.renew)
	l.deadline = time.AfterFunc(l.untilDeadline(), func() { l.Context() })
	return l
}

// untilRenewal is the time until renew has to run again. It is never zero: timers that are due at once
// crash the race detector in synctest.
func (l *Lock) untilRenewal() time.Duration { return min(max(l.key.ttl/4-l.sent.age(), 1), wakeCheck) }

// untilDeadline leaves the last third of the TTL for the holder to stop, and for clocks that differ.
func (l *Lock) untilDeadline() time.Duration { return l.key.ttl/3*2 - l.sent.age() }

// Token is above that of every earlier holder of the lock, and stays the same while it is held. It is
// too large for a float64, so give it to JavaScript or Lua as text.
func (l *Lock) Token() uint64 { return l.token }

// Lost is closed when the lock can no longer be counted on: two thirds of the TTL after the last
// successful renewal was sent, when a renewal finds the key changed, or at Release. Time in which the
// machine slept counts, and is noticed within a second of waking.
func (l *Lock) Lost() <-chan struct{} { return l.Context().Done() }

// Context ends when Lost is closed; context.Cause tells why. It has the values of the context that
// the lock was taken with, but does not end with that.
func (l *Lock) Context() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held() // after a pause of the process the caller may be ahead of the timer
	return l.ctx
}

// held ends the lock if its time is up, and reports whether it lasts. l.mu is held.
func (l *Lock) held() bool {
	if l.ctx.Err() == nil && l.untilDeadline() <= 0 {
		why := fmt.Sprintf("it was not renewed for %v", l.sent.age().Round(time.Millisecond))
		if l.failure != nil {
			why += ": " + l.failure.Error()
		}
		l.stop(l.lostBecause(why))
	}
	return l.ctx.Err() == nil
}

// stop ends the lock. The first cause counts. l.mu is held.
func (l *Lock) stop(cause error) {
	l.end(cause)
	l.renewal.Stop()
	l.deadline.Stop()
}

func (l *Lock) lostBecause(why string) error {
	return fmt.Errorf("%w: %s: %s", ErrLost, kvstore.QuoteKey(l.key.name), why)
}

const changed = "its key has expired, or was deleted or overwritten"

// renew makes one attempt, if one is due. The next does not wait for it, since it may hang at a node that
// is frozen. Of attempts that overlap only one takes effect, and the others find it.
func (l *Lock) renew() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.held() {
		return
	}
	l.deadline.Reset(max(l.untilDeadline(), 1)) // The timer is late if the machine has slept.
	if l.sent.age() < l.key.ttl/4 {
		l.renewal.Reset(l.untilRenewal())
		return
	}
	l.renewal.Reset(min(l.key.ttl/12, time.Second))
	condition := kvstore.IfUnchanged(l.version)
	sent := now()
	l.mu.Unlock()
	version, err := l.key.put(l.ctx, l.token, condition)
	l.mu.Lock()
	found, refused := conflictOf(err)
	switch {
	case !l.held():
	case err == nil:
		l.learn(version)
		if sent.monotonic.After(l.sent.monotonic) {
			l.sent = sent
			l.failure = nil
			l.renewal.Reset(l.untilRenewal())
			l.deadline.Reset(l.untilDeadline())
		}
	case !refused:
		l.failure = err
	case !l.key.renews(found, l.token):
		l.stop(l.lostBecause(changed))
	case found.Version.After(l.version): // an attempt whose answer is missing; only an answer extends the time
		l.learn(found.Version)
		l.renewal.Reset(1)
	}
}

// learn notes a version of the lock's own. Answers may come in any order. l.mu is held.
func (l *Lock) learn(version kvstore.Version) {
	if version.After(l.version) {
		l.version = version
	}
}

// Release closes Lost, ends the renewals and frees the lock. It never frees that of a later holder.
//
// The error is ErrLost if the lock had ended before, so that the work may not have been alone. Any other
// says that the lock may stay taken until its TTL is over; Release may be called again then. It tries
// until ctx ends, for ten seconds at most. For a lock that is lost, or with a context that has already
// ended, as in a deferred call, it tries for one. Whatever ctx says, it lets the holder leave the queue of
// waiters, which is over a second after Acquire at the latest.
func (l *Lock) Release(ctx context.Context) error {
	l.mu.Lock()
	l.held()
	l.stop(errReleased)
	lost := context.Cause(l.ctx) != errReleased
	version := l.version
	l.mu.Unlock()

	limit := min(patience, max(l.key.ttl, grace))
	if lost {
		limit = grace
	}
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
		limit = grace
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := l.remove(ctx, version)
	// The caller may end its process next, or try for the lock and find its own entry in the way. So this wait does
	// not end with ctx, but at most grace after Acquire.
	if l.leftQueue != nil {
		<-l.leftQueue
	}
	if lost {
		return context.Cause(l.ctx)
	}
	return err
}

// remove deletes the lock's key, unless an earlier call has seen to that.
func (l *Lock) remove(ctx context.Context, version kvstore.Version) error {
	if err := l.releasing.LockBefore(ctx, run.Forever); err != nil {
		return err
	}
	defer l.releasing.Unlock()
	if l.removed {
		return l.result
	}
	foreign, err := l.key.remove(ctx, kvstore.IfUnchanged(version))
	if err != nil {
		l.tried = true
		return fmt.Errorf("lock %s may stay taken for %v: %w", kvstore.QuoteKey(l.key.name), l.key.ttl, err)
	}
	l.removed = true
	if foreign && !l.tried {
		l.result = l.lostBecause(changed)
	}
	return l.result
}
