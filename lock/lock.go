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

// releaseTimeout bounds how long Release keeps trying.
const releaseTimeout = 10 * time.Second

// A Lock is a lock that was taken. Its methods may be called from any goroutine.
type Lock struct {
	key   *lockKey
	token uint64
	ctx   context.Context // ends with the lock
	end   context.CancelCauseFunc
	// leftQueue is closed when the holder is no longer among the waiters. It is nil if the holder never was.
	leftQueue <-chan struct{}

	mu         sync.Mutex
	version    kvstore.Version // of the last write that is known to have taken effect
	sent       clockReading    // when the last write that succeeded was sent
	renewalErr error           // of the last renewal
	renewal    *time.Timer
	deadline   *time.Timer

	releasing     run.Semaphore // held by one Release at a time
	releaseFailed bool          // a Release has failed, and may have deleted the key
	released      bool          // one has done its work
	releaseErr    error         // and has returned this
}

// newHeldLock begins to renew a lock that a write has taken.
func newHeldLock(ctx context.Context, k *lockKey, version kvstore.Version, sent clockReading) *Lock {
	l := &Lock{key: k, token: fencingToken(version), version: version, sent: sent, releasing: run.NewSemaphore(1)}
	l.ctx, l.end = context.WithCancelCause(context.WithoutCancel(ctx))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal = time.AfterFunc(l.untilRenewal(), l.renew)
	l.deadline = time.AfterFunc(l.untilDeadline(), func() { l.Context() })
	return l
}

// untilRenewal is the time until renew has to run again. It is never zero: timers that are due at once
// crash the race detector in synctest.
func (l *Lock) untilRenewal() time.Duration {
	return min(max(l.key.ttl/4-l.sent.age(), 1), suspendCheckInterval)
}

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
	l.checkHeldLocked() // after a pause of the process the caller may be ahead of the timer
	return l.ctx
}

// checkHeldLocked ends the lock if its time is up, and reports whether it lasts. l.mu is held.
func (l *Lock) checkHeldLocked() bool {
	if l.ctx.Err() == nil && l.untilDeadline() <= 0 {
		why := fmt.Sprintf("it was not renewed for %v", l.sent.age().Round(time.Millisecond))
		if l.renewalErr != nil {
			why += ": " + l.renewalErr.Error()
		}
		l.stopLocked(l.lostError(why))
	}
	return l.ctx.Err() == nil
}

// stopLocked ends the lock. The first cause counts. l.mu is held.
func (l *Lock) stopLocked(cause error) {
	l.end(cause)
	l.renewal.Stop()
	l.deadline.Stop()
}

func (l *Lock) lostError(why string) error {
	return fmt.Errorf("%w: %s: %s", ErrLost, kvstore.QuoteKey(l.key.name), why)
}

const reasonKeyChanged = "its key has expired, or was deleted or overwritten"

// renew makes one attempt, if one is due. The next does not wait for it, since it may hang at a node that
// is frozen. Of attempts that overlap only one takes effect, and the others find it.
func (l *Lock) renew() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.checkHeldLocked() {
		return
	}
	l.deadline.Reset(max(l.untilDeadline(), 1)) // The timer is late if the machine has slept.
	if l.sent.age() < l.key.ttl/4 {
		l.renewal.Reset(l.untilRenewal())
		return
	}
	l.renewal.Reset(min(l.key.ttl/12, time.Second))
	condition := kvstore.IfUnchanged(l.version)
	sent := readClocks()
	l.mu.Unlock()
	version, err := l.key.put(l.ctx, l.token, condition)
	l.mu.Lock()
	found, refused := conflictingItem(err)
	switch {
	case !l.checkHeldLocked():
	case err == nil:
		l.advanceVersionLocked(version)
		if sent.monotonic.After(l.sent.monotonic) {
			l.sent = sent
			l.renewalErr = nil
			l.renewal.Reset(l.untilRenewal())
			l.deadline.Reset(l.untilDeadline())
		}
	case !refused:
		l.renewalErr = err
	case !l.key.isOwnRenewal(found, l.token):
		l.stopLocked(l.lostError(reasonKeyChanged))
	case found.Version.After(l.version): // an attempt whose answer is missing; only an answer extends the time
		l.advanceVersionLocked(found.Version)
		l.renewal.Reset(1)
	}
}

// advanceVersionLocked notes a version of the lock's own. Answers may come in any order. l.mu is held.
func (l *Lock) advanceVersionLocked(version kvstore.Version) {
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
	l.checkHeldLocked()
	l.stopLocked(errReleased)
	lost := context.Cause(l.ctx) != errReleased
	version := l.version
	l.mu.Unlock()

	limit := min(releaseTimeout, max(l.key.ttl, cleanupTimeout))
	if lost {
		limit = cleanupTimeout
	}
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
		limit = cleanupTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := l.deleteKeyOnce(ctx, version)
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

// deleteKeyOnce deletes the lock's key, unless an earlier call has seen to that.
func (l *Lock) deleteKeyOnce(ctx context.Context, version kvstore.Version) error {
	if err := l.releasing.LockBefore(ctx, run.Forever); err != nil {
		return err
	}
	defer l.releasing.Unlock()
	if l.released {
		return l.releaseErr
	}
	alreadyLost, err := l.key.deleteIfOwned(ctx, kvstore.IfUnchanged(version))
	if err != nil {
		l.releaseFailed = true
		return fmt.Errorf("lock %s may stay taken for %v: %w", kvstore.QuoteKey(l.key.name), l.key.ttl, err)
	}
	l.released = true
	if alreadyLost && !l.releaseFailed {
		l.releaseErr = l.lostError(reasonKeyChanged)
	}
	return l.releaseErr
}
