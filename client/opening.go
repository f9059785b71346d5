package client

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// An updateLimiter limits the Updates that wait for their key at a node, so that they leave room on the connection for
// the one that has the key. One key gets at most half of the places, so that its backlog does not delay most others.
type updateLimiter struct {
	total   deadlineSemaphore
	stripes [32]deadlineSemaphore // by the key's token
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

// deadlineSemaphore is a semaphore whose waiters let newer ones go first once half of their time is gone. Otherwise every call of
// an overloaded client would reach its node too late to finish.
type deadlineSemaphore struct {
	taken run.Semaphore
	late  run.Semaphore // held by the one late call that waits among the others
}

func newDeadlineSemaphore(n int) deadlineSemaphore {
	return deadlineSemaphore{taken: run.NewSemaphore(n), late: run.NewSemaphore(1)}
}

func (p deadlineSemaphore) acquire(ctx context.Context, deadline time.Time) error {
	halfway := deadline.Add(run.Since(deadline) / 2)
	err := p.taken.LockBefore(ctx, halfway)
	if err == nil {
		return nil
	}
	err = p.late.LockBefore(ctx, deadline)
	if err != nil {
		return err
	}
	defer p.late.Unlock()
	return p.taken.LockBefore(ctx, deadline)
}

func (p deadlineSemaphore) release() { p.taken.Unlock() }
