package client

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// An updateLimiter limits how many Updates may be waiting on the nodes for their turn at a key. Without it, waiting
// Updates could use all of a connection's request slots, and the running Update could not send its value. One key
// gets at most half of the limiter's slots, so that its backlog does not delay most other keys.
type updateLimiter struct {
	total   deadlineSemaphore
	stripes [32]deadlineSemaphore // indexed by key hash
}

func newUpdateLimiter() *updateLimiter {
	l := &updateLimiter{total: newDeadlineSemaphore(wire.MaxCalls / 2)}
	for i := range l.stripes {
		l.stripes[i] = newDeadlineSemaphore(wire.MaxCalls / 4)
	}
	return l
}

func (l *updateLimiter) stripe(key string) deadlineSemaphore {
	return l.stripes[ring.Token(key)%uint64(len(l.stripes))]
}

func (l *updateLimiter) acquire(ctx context.Context, key string, deadline time.Time) error {
	stripe := l.stripe(key)
	err := stripe.acquire(ctx, deadline)
	if err != nil {
		return err
	}
	err = l.total.acquire(ctx, deadline)
	if err != nil {
		stripe.release()
	}
	return err
}

func (l *updateLimiter) release(key string) {
	l.total.release()
	l.stripe(key).release()
}

// A deadlineSemaphore is a semaphore whose waiters yield to newer waiters after half of their timeout. In strict
// FIFO order, every call of an overloaded client would reach its node too late to finish.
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
	halfway := deadline.Add(run.Since(deadline) / 2)
	err := p.slots.LockBefore(ctx, halfway)
	if err == nil {
		return nil
	}
	err = p.lateWaiterGate.LockBefore(ctx, deadline)
	if err != nil {
		return err
	}
	defer p.lateWaiterGate.Unlock()
	return p.slots.LockBefore(ctx, deadline)
}

func (p deadlineSemaphore) release() { p.slots.Unlock() }
