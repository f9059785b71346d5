package keylock

import (
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// MaxWaiters bounds the calls that wait for one key.
const MaxWaiters = 4096

// maxSpare bounds the locks that are kept for use with other keys.
const maxSpare = 256

// Locks are locks by key, granted in the order of arrival. They are held across a sync.
type Locks struct {
	mu struct {
		sync.Mutex
		locks map[string]*keyLock
		spare []*keyLock // free ones, for other keys
	}
}

// A keyLock exists as long as somebody holds or awaits it.
type keyLock struct {
	key    string // guarded by Locks.mu, like users
	users  int
	held   run.Semaphore
	unlock func()
}

// Lock waits for the key. unlock never blocks and must be called once.
func (l *Locks) Lock(ctx context.Context, key string, deadline time.Time) (unlock func(), err error) {
	l.mu.Lock()
	if l.mu.locks == nil {
		l.mu.locks = map[string]*keyLock{}
	}
	k := l.mu.locks[key]
	if k == nil {
		k = l.unusedLocked()
		k.key, l.mu.locks[key] = key, k
	}
	if k.users > MaxWaiters {
		l.mu.Unlock()
		return nil, fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, MaxWaiters)
	}
	k.users++
	l.mu.Unlock()
	if !defences.Expiry {
		deadline = run.Forever
	}
	if err := k.held.LockBefore(ctx, deadline); err != nil {
		l.leave(k)
		return nil, err
	}
	return k.unlock, nil
}

// unusedLocked gives a lock that belongs to no key.
func (l *Locks) unusedLocked() *keyLock {
	if last := len(l.mu.spare) - 1; last >= 0 {
		k := l.mu.spare[last]
		l.mu.spare = l.mu.spare[:last]
		return k
	}
	k := &keyLock{held: run.NewSemaphore(1)}
	k.unlock = func() { k.held.Unlock(); l.leave(k) }
	return k
}

func (l *Locks) leave(k *keyLock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	k.users--
	if k.users > 0 {
		return
	}
	delete(l.mu.locks, k.key)
	if len(l.mu.spare) < maxSpare {
		k.key, l.mu.spare = "", append(l.mu.spare, k)
	}
}
