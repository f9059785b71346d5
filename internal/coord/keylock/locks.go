package keylock

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// MaxWaiters bounds the calls that wait for one key.
const MaxWaiters = 4096

// reserveDivisor is the part of a waiter's time that it is taken to need after the lock, as for sending its write.
const reserveDivisor = 8

// maxSpareLocks bounds the locks that are kept for use with other keys.
const maxSpareLocks = 256

// Locks are locks by key. They are held across a sync.
//
// A lock is granted in the order of arrival, but waiters are passed over who have too little time left: twice what the
// last holder took, and a reserve for their work after the lock. With more calls than the key can serve, each would
// otherwise get its turn too late to finish.
type Locks struct {
	mu struct {
		sync.Mutex
		locks map[string]*keyLock
		spare []*keyLock // free ones, for other keys
	}
}

// A keyLock exists as long as somebody holds it. Locks.mu guards it.
type keyLock struct {
	key        string
	acquiredAt time.Time     // when its holder got it
	waiting    []*lockWaiter // in the order of arrival
	unlock     func()
}

// A lockWaiter is the place of a call that waits for a lock.
type lockWaiter struct {
	granted run.Signal
	due     time.Time // its deadline less its reserve, or zero
}

// Lock waits for the key. unlock never blocks and must be called once.
func (l *Locks) Lock(ctx context.Context, key string, deadline time.Time) (unlock func(), err error) {
	if !defences.Expiry {
		deadline = run.Forever
	}
	k, t, err := l.acquireOrEnqueue(key, deadline)
	if err != nil {
		return nil, err
	}
	if t == nil {
		return k.unlock, nil
	}
	if _, err := run.Wait(ctx, deadline, t.granted); err != nil {
		l.cancelWait(k, t)
		return nil, err
	}
	return k.unlock, nil
}

// acquireOrEnqueue takes the lock of a key if that is free, and otherwise gives the caller's place among those that wait.
func (l *Locks) acquireOrEnqueue(key string, deadline time.Time) (*keyLock, *lockWaiter, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.locks == nil {
		l.mu.locks = map[string]*keyLock{}
	}
	k := l.mu.locks[key]
	if k == nil {
		k = l.allocateLocked()
		k.key, k.acquiredAt = key, run.Now()
		l.mu.locks[key] = k
		return k, nil, nil
	}
	if len(k.waiting) >= MaxWaiters {
		return nil, nil, fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, MaxWaiters)
	}
	t := &lockWaiter{granted: run.NewSignal()}
	if !deadline.IsZero() {
		t.due = deadline.Add(-deadline.Sub(run.Now()) / reserveDivisor)
	}
	k.waiting = append(k.waiting, t)
	return k, t, nil
}

// allocateLocked gives a lock that belongs to no key.
func (l *Locks) allocateLocked() *keyLock {
	if last := len(l.mu.spare) - 1; last >= 0 {
		k := l.mu.spare[last]
		l.mu.spare = l.mu.spare[:last]
		return k
	}
	k := &keyLock{}
	k.unlock = func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.grantNextLocked(k)
	}
	return k
}

// cancelWait takes a waiter out that has given up. It may have been granted the lock just then.
func (l *Locks) cancelWait(k *keyLock, t *lockWaiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(k.waiting, t); i >= 0 {
		k.waiting = slices.Delete(k.waiting, i, i+1)
	} else {
		l.grantNextLocked(k)
	}
}

// grantNextLocked grants a lock that its holder has given up, or frees it.
func (l *Locks) grantNextLocked(k *keyLock) {
	if len(k.waiting) == 0 {
		delete(l.mu.locks, k.key)
		k.key = ""
		k.waiting = nil
		if len(l.mu.spare) < maxSpareLocks {
			l.mu.spare = append(l.mu.spare, k)
		}
		return
	}
	now := run.Now()
	needed := now.Add(2 * now.Sub(k.acquiredAt))
	next := slices.IndexFunc(k.waiting, func(t *lockWaiter) bool { return t.due.IsZero() || t.due.After(needed) })
	if next < 0 { // The newest is likely to have most.
		next = len(k.waiting) - 1
	}
	k.acquiredAt = now
	k.waiting[next].granted.Set()
	k.waiting = slices.Delete(k.waiting, next, next+1)
}
