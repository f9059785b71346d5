package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// A hashService is a service that has hashes.
type hashService interface {
	// putHash creates a hash whose fields all have the same value.
	putHash(ctx context.Context, key string, names []string, value []byte) error
	getField(ctx context.Context, key, name string) ([]byte, error)
	setField(ctx context.Context, key, name string, value []byte) error
	// incrementField increments a field and fetches its new value.
	incrementField(ctx context.Context, key, name string) error
	// addToCart counts a product once per request ID and renews the cart's expiry, as in docs/recipes.md.
	addToCart(ctx context.Context, cart, product, request string) error
}

const (
	fieldBytes      = 20
	productsPerCart = 10
	cartIdle        = 7 * 24 * time.Hour
	// countedField is the field that incrementField adds to. The other fields of a hash hold text.
	countedField = "count"
)

var (
	withoutHashes = []string{"dragonboat", "etcd", "postgres"}
	carts         = dataset{prefix: "carts/", keys: 5000, batch: 1, store: func(ctx context.Context, s fixture, keys []string) error {
		return putHash(ctx, s, keys[0], productsPerCart, []byte("1"))
	}}
)

func hashDataset(keys, size int) dataset {
	return dataset{prefix: fmt.Sprint("hash", size, "/"), keys: keys, batch: 1,
		store: func(ctx context.Context, s fixture, keys []string) error {
			return putHash(ctx, s, keys[0], size, randomFieldValue())
		}}
}

func putHash(ctx context.Context, s fixture, key string, size int, value []byte) error {
	hashes, ok := s.service.(hashService)
	if !ok {
		return errors.ErrUnsupported
	}
	return hashes.putHash(ctx, key, elementsOfSet(size), value)
}

func randomFieldValue() []byte { return []byte(randomID()[:fieldBytes]) }

// hashCaller creates callers that repeat call for a random field of a random hash of the given size.
func hashCaller(size int, call func(ctx context.Context, s hashService, key, name string) error) callerFactory {
	return func(_ context.Context, s fixture) (func(context.Context) error, error) {
		hashes, ok := s.service.(hashService)
		if !ok {
			return nil, errors.ErrUnsupported
		}
		names := elementsOfSet(size)
		return func(ctx context.Context) error { return call(ctx, hashes, s.randomKey(), randomElement(names)) }, nil
	}
}

func getField(ctx context.Context, s hashService, key, name string) error {
	value, err := s.getField(ctx, key, name)
	return cmp.Or(err, checkAllFound(len(value), fieldBytes))
}

func setField(ctx context.Context, s hashService, key, name string) error {
	return s.setField(ctx, key, name, randomFieldValue())
}

func incrementField(ctx context.Context, s hashService, key, _ string) error {
	return s.incrementField(ctx, key, countedField)
}

func addToCart(ctx context.Context, s hashService, cart, product string) error {
	return s.addToCart(ctx, cart, product, randomID())
}
