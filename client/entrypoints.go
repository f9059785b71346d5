package client

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/wire"
)

// The calls that package kvtest records in its history enter here. A recorder only wraps a call, and the code that
// builds and sends requests knows nothing of it, so a simulated client sends what a real one sends.
//
// The entry points test for a recorder, and pass it clones of their slices. An unconditional call through an interface
// would make the caller's slices escape to the heap in production too.

// A callRecordingTransport is a Transport that records the client's calls. Package kvtest implements it.
type callRecordingTransport interface {
	// Recorder returns a wrapper of c through which to make a call, or nil if the call is already being recorded.
	Recorder(ctx context.Context, c *Client) kvstore.KV
	// RecordMutation calls send, which applies m to the value at key.
	RecordMutation(ctx context.Context, key string, m crdt.Mutation, send func(context.Context) error) error
	// SimulatedContext returns a form of ctx that a call can wait for without stopping virtual time.
	SimulatedContext(ctx context.Context) context.Context
}

// recorderFor returns the wrapper that records a call with the given context. Outside tests it returns nil.
func (c *Client) recorderFor(ctx context.Context) kvstore.KV {
	if c.recording == nil {
		return nil
	}
	return c.recording.Recorder(ctx, c)
}

// adaptContextForTests lets kvtest replace the context of any call, recorded or not. Outside tests it returns ctx.
func (c *Client) adaptContextForTests(ctx context.Context) context.Context {
	if c.recording == nil {
		return ctx
	}
	return c.recording.SimulatedContext(ctx)
}

// Get returns the key's value, or kvstore.ErrNotFound. See [kvstore.DB.Get].
func (c *Client) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	if r := c.recorderFor(ctx); r != nil {
		return r.Get(ctx, key, slices.Clone(opts)...)
	}
	return c.get(ctx, key, opts)
}

// Put stores value under key. See [kvstore.DB.Put].
func (c *Client) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	if r := c.recorderFor(ctx); r != nil {
		return r.Put(ctx, key, value, slices.Clone(opts)...)
	}
	return c.put(ctx, key, value, opts)
}

// Delete removes the key's value. See [kvstore.DB.Delete].
func (c *Client) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	if r := c.recorderFor(ctx); r != nil {
		return r.Delete(ctx, key, slices.Clone(opts)...)
	}
	return c.delete(ctx, key, opts)
}

// Touch makes the key's value expire ttl from now. See [kvstore.DB.Touch].
func (c *Client) Touch(ctx context.Context, key string, ttl time.Duration) error {
	if r := c.recorderFor(ctx); r != nil {
		return r.(kvstore.Toucher).Touch(ctx, key, ttl)
	}
	return c.touch(ctx, key, ttl)
}

// Update reads the key, calls fn to compute a new value, and writes that value. A node coordinates the Update while
// fn runs in the client, so it takes two round trips. If the node fails before anything is written, the Update
// restarts on another node. See [kvstore.DB.Update].
func (c *Client) Update(
	ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption,
) (kvstore.Item, error) {
	if r := c.recorderFor(ctx); r != nil {
		return r.Update(ctx, key, fn, slices.Clone(opts)...)
	}
	return c.update(ctx, key, fn, opts)
}

// GetMany reads several keys, with at most one request to each of their owners. See [kvstore.DB.GetMany].
func (c *Client) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	if r := c.recorderFor(ctx); r != nil {
		return r.GetMany(ctx, slices.Clone(keys), slices.Clone(opts)...)
	}
	return c.getMany(ctx, keys, opts)
}

// Apply carries out a batch, with at most one request to each owner of its keys. It
// is not atomic. See [kvstore.DB.Apply].
func (c *Client) Apply(ctx context.Context, writes *kvstore.Batch, opts ...kvstore.BatchOption) error {
	if r := c.recorderFor(ctx); r != nil {
		return r.Apply(ctx, writes, slices.Clone(opts)...)
	}
	return c.apply(ctx, writes, opts)
}

// mutate is the entry point of all changes to counters, sets and maps.
func (c *Client) mutate(
	ctx context.Context, key string, m *crdt.Mutation, level kvstore.Consistency, result mutationResult, p *wire.Reply,
) error {
	if c.recording == nil {
		return c.sendMutation(ctx, key, m, level, result, p)
	}
	// The closure captures copies, so that m and p do not escape to the heap.
	change := *m
	var reply wire.Reply
	err := c.recording.RecordMutation(ctx, key, change, func(ctx context.Context) error {
		return c.sendMutation(ctx, key, &change, level, result, &reply)
	})
	*p = reply
	return err
}
