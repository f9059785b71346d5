package main

import (
	"context"
	"iter"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

var _ service = kvStore{}

// fullStore returns the node or client as a kvstore.Store, which has more methods than kvstore.KV.
func (s kvStore) fullStore() kvstore.Store { return s.kv.(kvstore.Store) }

func (s kvStore) create(ctx context.Context, key string, value []byte) error {
	_, err := s.swap(ctx, key, value, nil)
	return err
}

func (s kvStore) update(ctx context.Context, key string, _ bool) error {
	_, err := s.kv.Update(ctx, key, func(it kvstore.Item) ([]byte, error) { return incremented(it.Value), nil })
	return err
}

func (s kvStore) touch(ctx context.Context, key string) error {
	return s.fullStore().Touch(ctx, key, time.Hour)
}

func (s kvStore) incrementCounter(ctx context.Context, key string) (int64, error) {
	return s.fullStore().Counter(key).AddAndGet(ctx, 1)
}

func (s kvStore) incrementCounterOnce(ctx context.Context, key, request string) error {
	return s.fullStore().Counter(key).Add(ctx, 1, kvstore.RequestID(request))
}

// putCounters stores encoded counters with the value 1, as an import does.
func (s kvStore) putCounters(ctx context.Context, keys []string) error {
	add := crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}
	state, err := crdt.State{}.Apply(add, vclock.Dot{Stamp: 1, Actor: vclock.StrongActor})
	if err != nil {
		return err
	}
	return retry(ctx, func() error { return s.putMany(ctx, keys, state.Append(nil)) })
}

// putUsedCounters stores counters that already hold the maximum number of request IDs. Building them with real Add
// calls would take minutes.
func (s kvStore) putUsedCounters(ctx context.Context, keys []string) (err error) {
	var state crdt.State
	for i := range uint64(crdt.MaxRequests) {
		add := crdt.Mutation{Kind: crdt.CounterKind, Delta: 1, Request: randomID()}
		state, err = state.Apply(add, vclock.Dot{Stamp: i + 1, Actor: vclock.StrongActor})
		if err != nil {
			return err
		}
	}
	return s.putMany(ctx, keys, state.Append(nil))
}

func (s kvStore) add(ctx context.Context, set string, elements ...string) error {
	if strings.HasPrefix(set, groupedSetPrefix) {
		return s.putGroup(ctx, set, elements, nil)
	}
	return s.fullStore().Set(set).Update(ctx, elements, nil)
}

func (s kvStore) remove(ctx context.Context, set, element string) error {
	if strings.HasPrefix(set, groupedSetPrefix) {
		return s.kv.Delete(ctx, kvstore.Group(set).Key(element))
	}
	return s.fullStore().Set(set).Remove(ctx, element)
}

func (s kvStore) contains(ctx context.Context, set, element string) (bool, error) {
	return s.fullStore().Set(set).Contains(ctx, element)
}

func (s kvStore) putMany(ctx context.Context, keys []string, value []byte) error {
	var b kvstore.Batch
	for _, key := range keys {
		b.Put(key, value)
	}
	return s.fullStore().Apply(ctx, &b)
}

func (s kvStore) putGroup(ctx context.Context, group string, names []string, value []byte) error {
	var keys []string
	for _, name := range names {
		keys = append(keys, kvstore.Group(group).Key(name))
	}
	return s.putMany(ctx, keys, value)
}

func (s kvStore) getMany(ctx context.Context, keys []string) (found int, err error) {
	items, err := s.fullStore().GetMany(ctx, keys)
	for i := range items {
		if items[i].Found() {
			found++
		}
	}
	return found, err
}

func (s kvStore) listGroup(ctx context.Context, group string) (int, error) {
	return countItems(s.kv.Scan(ctx, kvstore.Group(group)))
}

func (s kvStore) scan(ctx context.Context) (int, error) { return countItems(s.kv.Scan(ctx)) }

func countItems(items iter.Seq2[kvstore.Item, error]) (n int, _ error) {
	for _, err := range items {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

func (s kvStore) watch(ctx context.Context, key string, begun func(), seen func([]byte)) error {
	for e, err := range s.fullStore().Watch(ctx, kvstore.Key(key)) {
		switch {
		case err != nil:
			return err
		case e.Kind == kvstore.CaughtUp:
			begun()
		case e.Kind == kvstore.Stored:
			seen(e.Value)
		}
	}
	return ctx.Err()
}
