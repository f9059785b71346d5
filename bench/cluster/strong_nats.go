//go:build peers

package main

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"
)

func (s *natsStore) swap(ctx context.Context, key string, value []byte, v version) (version, error) {
	// A nil version becomes revision 0. An Update at revision 0 is also the first step of NATS's Create.
	revision, _ := v.(uint64)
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
