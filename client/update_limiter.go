package client

import (
	"context"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
)

// An updateLimiter limits the client's concurrent Updates. An Update occupies a request slot of its connection
// while it waits on the node for earlier Updates of its key. If waiting Updates took all slots, the running Update
// could not send its new value.
//
// One key gets at most half of the limit, so that its backlog does not delay other keys.
type updateLimiter struct {
	total deadlineSemaphore
	// unused holds *perKeySemaphore values for reuse, because a semaphore is expensive to create.
	unused sync.Pool

	mu   sync.Mutex
	keys map[string]*perKeySemaphore // only keys with users
}

// A perKeySemaphore limits the waiting Updates of one key.
type perKeySemaphore struct {
	key   string
	slots deadlineSemaphore
	// users counts the Updates that hold a slot or wait for one, and all that are subject to Options.MaxCalls. It is
	// guarded by updateLimiter.mu.
	users int
}

func newUpdateLimiter() *updateLimiter {
	return &updateLimiter{
		total:  newDeadlineSemaphore(wire.MaxCalls / 2),
		unused: sync.Pool{New: func() any { return &perKeySemaphore{slots: newDeadlineSemaphore(wire.MaxCalls / 4)} }},
		keys:   make(map[string]*perKeySemaphore),
	}
}

// acquire waits for a slot for an Update of key. If it succeeds, the caller must pass the result to release.
func (l *updateLimiter) acquire(ctx context.Context, key string, deadline time.Time) (*perKeySemaphore, error) {
	k := l.addKeySemaphoreUser(key)
	err := k.slots.acquire(ctx, deadline)
	if err != nil {
		l.removeKeySemaphoreUser(k)
		return nil, err
	}
	err = l.total.acquire(ctx, deadline)
	if err != nil {
		k.slots.release()
		l.removeKeySemaphoreUser(k)
		return nil, err
	}
	return k, nil
}

func (l *updateLimiter) release(k *perKeySemaphore) {
	l.total.release()
	k.slots.release()
	l.removeKeySemaphoreUser(k)
}

func (l *updateLimiter) addKeySemaphoreUser(key string) *perKeySemaphore {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.keys[key]
	if k == nil {
		k = l.unused.Get().(*perKeySemaphore)
		k.key = strings.Clone(key) // The semaphore may outlive its first user.
		l.keys[k.key] = k
	}
	k.users++
	return k
}

func (l *updateLimiter) hasOtherUsers(k *perKeySemaphore) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return k.users > 1
}

func (l *updateLimiter) removeKeySemaphoreUser(k *perKeySemaphore) {
	l.mu.Lock()
	defer l.mu.Unlock()
	k.users--
	if k.users == 0 {
		delete(l.keys, k.key)
		l.unused.Put(k)
	}
}

// A deadlineSemaphore is a semaphore that gives low priority to waiters that have used half of their timeout. In
// strict FIFO order, every call of an overloaded client would reach its node too late to finish.
type deadlineSemaphore struct {
	slots run.Semaphore
	// lateWaiterGate holds back the waiters that have used half of their timeout. Only one of them at a time
	// competes for a slot.
	lateWaiterGate run.Semaphore
}

func newDeadlineSemaphore(n int) deadlineSemaphore {
	return deadlineSemaphore{slots: run.NewSemaphore(n), lateWaiterGate: run.NewSemaphore(1)}
}

func (p deadlineSemaphore) acquire(ctx context.Context, deadline time.Time) error {
	halfway := deadline.Add(time.Since(deadline) / 2)
	err := p.slots.LockWithDeadline(ctx, halfway)
	if err == nil {
		return nil
	}
	err = p.lateWaiterGate.LockWithDeadline(ctx, deadline)
	if err != nil {
		return err
	}
	defer p.lateWaiterGate.Unlock()
	return p.slots.LockWithDeadline(ctx, deadline)
}

func (p deadlineSemaphore) release() { p.slots.Unlock() }
