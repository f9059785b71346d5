package main

import (
	"context"
	"errors"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

func (s kvStore) swap(ctx context.Context, key string, value []byte, v version) (version, error) {
	var condition kvstore.PutOption = kvstore.IfAbsent
	if v != nil {
		condition = kvstore.IfUnchanged(v.(kvstore.Version))
	}
	next, err := s.kv.Put(ctx, key, value, condition)
	if conflict, ok := errors.AsType[*kvstore.ConflictError](err); ok {
		return conflict.Item.Version, errConditionFailed
	}
	return next, err
}

func (s kvStore) increment(ctx context.Context, key string) error {
	_, err := s.kv.Update(ctx, key, func(it kvstore.Item) ([]byte, error) { return plusOne(it.Value), nil })
	return err
}

func (s kvStore) strongGet(ctx context.Context, key string) ([]byte, error) {
	return s.get(ctx, key, linearizable)
}

func (s kvStore) locker(name string) (func(context.Context) error, error) {
	return func(ctx context.Context) error {
		l, err := lock.Acquire(ctx, s.kv, name, lockTTL)
		if err != nil {
			return err
		}
		return l.Release(ctx)
	}, nil
}
