package kvtest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore"
)

// The calls of a Node are those of its DB, from a client nearby: a call takes a moment to reach
// the node, and its answer one to come back. They enter the trace and the history that Check judges.

var (
	_ kvstore.KV      = (*Node)(nil)
	_ kvstore.Toucher = (*Node)(nil)
)

// Get reads key.
func (n *Node) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	return n.recorder().Get(ctx, key, opts...)
}

// Put stores value. The values that are put under one key should differ: Check
// tells writes by their values.
func (n *Node) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	return n.recorder().Put(ctx, key, value, opts...)
}

// Delete deletes key.
func (n *Node) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	return n.recorder().Delete(ctx, key, opts...)
}

// Touch makes the key's value expire ttl from now.
func (n *Node) Touch(ctx context.Context, key string, ttl time.Duration) error {
	return n.recorder().Touch(ctx, key, ttl)
}

// Update lets fn make a new value of the present one. Each value that fn returns
// is taken for a write; only the last may have been acknowledged.
func (n *Node) Update(ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption) (kvstore.Item, error) {
	return n.recorder().Update(ctx, key, fn, opts...)
}

// GetMany reads several keys. Each enters the history as a Get of its own.
func (n *Node) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	return n.recorder().GetMany(ctx, keys, opts...)
}

// Apply carries out the writes of b. They do not tell their versions, so Check takes
// one that was acknowledged for one that may have been applied.
func (n *Node) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	return n.recorder().Apply(ctx, b, opts...)
}

// Scan reads all keys. It does not enter the history.
func (n *Node) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	if db := n.DB(); db != nil {
		return db.Scan(ctx, opts...)
	}
	return func(yield func(kvstore.Item, error) bool) { yield(kvstore.Item{}, ErrDown) }
}

func (n *Node) recorder() recorder { return recorder{c: n.c, node: n} }

// writesAreCausal reports whether all writes through the node are causal.
func (n *Node) writesAreCausal() bool {
	r := n.conflicts.Load()
	return r != nil && r.String() != kvstore.LastWriterWins.String()
}

type clientKey struct{}

// WithClient tells the history who makes the calls with this context.
func WithClient(ctx context.Context, client int) context.Context {
	return context.WithValue(ctx, clientKey{}, client)
}

type sessionKey struct{}

// WithSession is kvstore.WithSession, and lets Check judge that the client's calls
// with this context never go back. A client should have one session.
func WithSession(ctx context.Context) context.Context {
	return context.WithValue(kvstore.WithSession(ctx), sessionKey{}, true)
}

// callDB carries a call to the node's DB, and its answer back.
func (n *Node) callDB(ctx context.Context, op *pendingOp, do func(context.Context, kvstore.KV) error) error {
	time.Sleep(n.remainingFreeze())
	n.sleepClientLatency(op, "there")
	err := ErrDown
	if b := n.boot.Load(); b != nil {
		ctx, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(b.crashed, cancel)
		err = do(ctx, b.db)
		if b.dead.Load() {
			err = ErrCrashed
		}
		stop()
		cancel()
	}
	n.sleepClientLatency(op, "back")
	return err
}

// sleepClientLatency is the way between client and node.
func (n *Node) sleepClientLatency(op *pendingOp, direction string) {
	h := hashString(n.c.Seed, n.name, op.Key, direction, fmt.Sprint(op.Client, op.Kind, n.c.Now()))
	time.Sleep(durationFromHash(h, time.Microsecond, 100*time.Microsecond))
}

// Watch is that of the node's DB. It ends with ErrDown if the node does not run or is stopped, and
// with ErrCrashed. Events wait while the node is frozen. They do not enter the history.
func (n *Node) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	return func(yield func(kvstore.Event, error) bool) {
		ctx, b := ctx, n.boot.Load()
		if b == nil {
			yield(kvstore.Event{}, ErrDown)
			return
		}
		if ctx != nil { // else the node refuses it
			var cancel context.CancelFunc
			ctx, cancel = context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(b.crashed, cancel)()
		}
		for e, err := range b.db.Watch(ctx, opts...) {
			time.Sleep(n.remainingFreeze())
			if b.dead.Load() {
				e = kvstore.Event{}
				err = ErrCrashed
			} else if errors.Is(err, kvstore.ErrClosed) {
				err = ErrDown
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}
