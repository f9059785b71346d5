package client

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// An openingLimit limits the Updates that wait for their key at a node, so that they leave room on the connection for
// the one that has the key. One key gets at most half of the places, so that its backlog does not delay most others.
type openingLimit struct {
	total   places
	stripes [32]places // by the key's token
}

func newOpeningLimit() *openingLimit {
	l := &openingLimit{total: newPlaces(wire.MaxCalls / 2)}
	for i := range l.stripes {
		l.stripes[i] = newPlaces(wire.MaxCalls / 4)
	}
	return l
}

func (l *openingLimit) stripe(key string) places {
	return l.stripes[ring.Token(key)%uint64(len(l.stripes))]
}

func (l *openingLimit) acquire(ctx context.Context, key string, deadline time.Time) error {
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

func (l *openingLimit) release(key string) {
	l.total.release()
	l.stripe(key).release()
}

// places is a semaphore whose waiters let newer ones go first once half of their time is gone. Otherwise every call of
// an overloaded client would reach its node too late to finish.
type places struct {
	taken run.Semaphore
	late  run.Semaphore // held by the one late call that waits among the others
}

func newPlaces(n int) places { return places{taken: run.NewSemaphore(n), late: run.NewSemaphore(1)} }

func (p places) acquire(ctx context.Context, deadline time.Time) error {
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

func (p places) release() { p.taken.Unlock() }
