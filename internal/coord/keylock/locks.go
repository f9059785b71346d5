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

// reserveShare is the part of a waiter's time that it is taken to need after the lock, as for sending its write.
const reserveShare = 8

// maxSpare bounds the locks that are kept for use with other keys.
const maxSpare = 256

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
	key     string
	since   time.Time // when its holder got it
	waiting []*ticket // in the order of arrival
	unlock  func()
}

// A ticket is the place of a call that waits for a lock.
type ticket struct {
	granted run.Signal
	due     time.Time // its deadline less its reserve, or zero
}

// Lock waits for the key. unlock never blocks and must be called once.
func (l *Locks) Lock(ctx context.Context, key string, deadline time.Time) (unlock func(), err error) {
	if !defences.Expiry {
		deadline = run.Forever
	}
	k, t, err := l.join(key, deadline)
	if err != nil {
		return nil, err
	}
	if t == nil {
		return k.unlock, nil
	}
	if _, err := run.Wait(ctx, deadline, t.granted); err != nil {
		l.leave(k, t)
		return nil, err
	}
	return k.unlock, nil
}

// join takes the lock of a key if that is free, and otherwise gives the caller's place among those that wait.
func (l *Locks) join(key string, deadline time.Time) (*keyLock, *ticket, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.locks == nil {
		l.mu.locks = map[string]*keyLock{}
	}
	k := l.mu.locks[key]
	if k == nil {
		k = l.unusedLocked()
		k.key, k.since = key, run.Now()
		l.mu.locks[key] = k
		return k, nil, nil
	}
	if len(k.waiting) >= MaxWaiters {
		return nil, nil, fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, MaxWaiters)
	}
	t := &ticket{granted: run.NewSignal()}
	if !deadline.IsZero() {
		t.due = deadline.Add(-deadline.Sub(run.Now()) / reserveShare)
	}
	k.waiting = append(k.waiting, t)
	return k, t, nil
}

// unusedLocked gives a lock that belongs to no key.
func (l *Locks) unusedLocked() *keyLock {
	if last := len(l.mu.spare) - 1; last >= 0 {
		k := l.mu.spare[last]
		l.mu.spare = l.mu.spare[:last]
		return k
	}
	k := &keyLock{}
	k.unlock = func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.handOnLocked(k)
	}
	return k
}

// leave takes a waiter out that has given up. It may have been granted the lock just then.
func (l *Locks) leave(k *keyLock, t *ticket) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(k.waiting, t); i >= 0 {
		k.waiting = slices.Delete(k.waiting, i, i+1)
	} else {
		l.handOnLocked(k)
	}
}

// handOnLocked grants a lock that its holder has given up, or frees it.
func (l *Locks) handOnLocked(k *keyLock) {
	if len(k.waiting) == 0 {
		delete(l.mu.locks, k.key)
		k.key = ""
		k.waiting = nil
		if len(l.mu.spare) < maxSpare {
			l.mu.spare = append(l.mu.spare, k)
		}
		return
	}
	now := run.Now()
	needed := now.Add(2 * now.Sub(k.since))
	next := slices.IndexFunc(k.waiting, func(t *ticket) bool { return t.due.IsZero() || t.due.After(needed) })
	if next < 0 { // The newest is likely to have most.
		next = len(k.waiting) - 1
	}
	k.since = now
	k.waiting[next].granted.Set()
	k.waiting = slices.Delete(k.waiting, next, next+1)
}
