package client

import (
	"context"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// Map returns the map at key.
func (c *Client) Map(key string) kvstore.Map {
	return kvstore.MergeableBy(remoteMapBackend{c}).Map(key)
}

// A remoteMapBackend is the backend of the client's maps. It lets a node send one field instead of the whole map.
type remoteMapBackend struct{ client *Client }

func (b remoteMapBackend) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	return b.client.Get(ctx, key, opts...)
}

func (b remoteMapBackend) Mutate(ctx context.Context, key string, m crdt.Mutation, level kvstore.Consistency) error {
	return b.client.Mutate(ctx, key, m, level)
}

func (b remoteMapBackend) MutateAndGet(
	ctx context.Context, key string, m crdt.Mutation, level kvstore.Consistency,
) (kvstore.Item, error) {
	return b.client.MutateAndGet(ctx, key, m, level)
}

// GetField is like Get, but the returned map may lack the fields other than f.
func (b remoteMapBackend) GetField(
	ctx context.Context, key string, f crdt.Field, opts []kvstore.GetOption,
) (kvstore.Item, error) {
	c := b.client
	if len(f.Name) > crdt.MaxNameBytes {
		return c.Get(ctx, key, opts...)
	}
	question := append([]byte(wire.FieldOf), byte(f.Kind))
	question = append(question, f.Name...)
	var p wire.Reply
	q, err := newRequest(wire.Get, key, question, opts, c.opts.Read)
	if err == nil {
		err = c.do(ctx, coord.OpGet, &q, &p)
	}
	return itemFromWire(key, &p.Item), err
}

// MutateAndGetField is like MutateAndGet, but the returned map may lack the fields that m does not change.
func (b remoteMapBackend) MutateAndGetField(
	ctx context.Context, key string, m crdt.Mutation, level kvstore.Consistency,
) (kvstore.Item, error) {
	var p wire.Reply
	err := b.client.mutate(ctx, key, &m, level, returnChangedField, &p)
	return itemFromWire(key, &p.Item), err
}
