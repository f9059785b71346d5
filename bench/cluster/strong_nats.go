//go:build peers

package main

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"
)

func (s *natsStore) swap(ctx context.Context, key string, value []byte, v version) (version, error) {
	revision, _ := v.(uint64) // with 0 this is what Create does first
	revision, err := s.kv.Update(ctx, key, value, revision)
	if !errors.Is(err, jetstream.ErrKeyExists) {
		return revision, err
	}
	entry, err := s.kv.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return entry.Revision(), errConditionFailed
}
