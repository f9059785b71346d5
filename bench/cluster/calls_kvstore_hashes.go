package main

import (
	"context"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

var _ hashService = kvStore{}

// putHash stores an encoded map, as an import does. Setting each field with its own call would take minutes.
func (s kvStore) putHash(ctx context.Context, key string, names []string, value []byte) error {
	var fields []crdt.Mutation
	for _, name := range names {
		fields = append(fields, crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Name: name, Kind: crdt.ScalarKind}, Value: value})
	}
	state, err := crdt.State{}.ApplyToFields(fields, vclock.Dot{Stamp: 1, Actor: vclock.StrongActor})
	if err != nil {
		return err
	}
	return s.put(ctx, key, state.Append(nil), quorum)
}

// putCarts stores encoded carts that have one of each product. Each product remembers a random request ID, so the
// carts differ from each other.
func (s kvStore) putCarts(ctx context.Context, keys, products []string) error {
	var b kvstore.Batch
	for _, key := range keys {
		var adds []crdt.Mutation
		for _, product := range products {
			field := crdt.Field{Name: product, Kind: crdt.CounterKind}
			adds = append(adds, crdt.Mutation{Kind: crdt.MapKind, Field: field, Delta: 1, Request: randomID()})
		}
		state, err := crdt.State{}.ApplyToFields(adds, vclock.Dot{Stamp: 1, Actor: vclock.StrongActor})
		if err != nil {
			return err
		}
		b.Put(key, state.Append(nil))
	}
	return retry(ctx, func() error { return s.fullStore().Apply(ctx, &b) })
}

func (s kvStore) getField(ctx context.Context, key, name string) ([]byte, error) {
	return s.fullStore().Map(key).Get(ctx, name)
}

func (s kvStore) setField(ctx context.Context, key, name string, value []byte) error {
	return s.fullStore().Map(key).Put(ctx, name, value)
}

func (s kvStore) incrementField(ctx context.Context, key, name string) error {
	_, err := s.fullStore().Map(key).Counter(name).AddAndGet(ctx, 1)
	return err
}

func (s kvStore) addToCart(ctx context.Context, cart, product, request string) error {
	return s.fullStore().Map(cart).Counter(product).Add(ctx, 1, kvstore.RequestID(request), kvstore.TTL(cartIdle))
}
