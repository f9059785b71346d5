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
	total   run.Semaphore
	stripes [32]run.Semaphore // by the key's token
}

func newOpeningLimit() *openingLimit {
	l := &openingLimit{total: run.NewSemaphore(wire.MaxCalls / 2)}
	for i := range l.stripes {
		l.stripes[i] = run.NewSemaphore(wire.MaxCalls / 4)
	}
	return l
}

func (l *openingLimit) stripe(key string) run.Semaphore {
	return l.stripes[ring.Token(key)%uint64(len(l.stripes))]
}

func (l *openingLimit) acquire(ctx context.Context, key string, deadline time.Time) error {
	stripe := l.stripe(key)
	err := stripe.LockBefore(ctx, deadline)
	if err != nil {
		return err
	}
	err = l.total.LockBefore(ctx, deadline)
	if err != nil {
		stripe.Unlock()
	}
	return err
}

func (l *openingLimit) release(key string) {
	l.total.Unlock()
	l.stripe(key).Unlock()
}
