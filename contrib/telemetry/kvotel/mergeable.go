package kvotel

import (
	"context"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/bridge"
)

// The handles are those of the inner store, which need not be a Mutator, and may choose another key.

func (s *tracedStore) Counter(key string) kvstore.Counter {
	return bridge.Intercept(s.inner.Counter(key), s.wrapMutator)
}

func (s *tracedStore) Set(key string) kvstore.Set {
	return bridge.Intercept(s.inner.Set(key), s.wrapMutator)
}

func (s *tracedStore) Map(key string) kvstore.Map {
	return bridge.Intercept(s.inner.Map(key), s.wrapMutator)
}

// wrapMutator gives m with spans, and with MutateAndGet only if m has it.
func (s *tracedStore) wrapMutator(m kvstore.Mutator) kvstore.Mutator {
	if getter, ok := m.(kvstore.MutateGetter); ok {
		return mutateGetter{mutator{s.tracer, m}, getter}
	}
	return mutator{s.tracer, m}
}

type mutator struct {
	tracer *tracer
	inner  kvstore.Mutator
}

func (m mutator) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (it kvstore.Item, err error) {
	ctx, span := m.tracer.start(ctx, opGet, key)
	defer endSpan(span, &err)
	return m.inner.Get(ctx, key, opts...)
}

func (m mutator) Mutate(ctx context.Context, key string, change crdt.Mutation, level kvstore.Consistency) (err error) {
	ctx, span := m.tracer.start(ctx, opMutate, key)
	defer endSpan(span, &err)
	return m.inner.Mutate(ctx, key, change, level)
}

type mutateGetter struct {
	mutator
	getter kvstore.MutateGetter
}

func (m mutateGetter) MutateAndGet(ctx context.Context, key string, change crdt.Mutation, level kvstore.Consistency) (it kvstore.Item, err error) {
	ctx, span := m.tracer.start(ctx, opMutate, key)
	defer endSpan(span, &err)
	return m.getter.MutateAndGet(ctx, key, change, level)
}

// A mutatorStore wraps a store that is a Mutator.
type mutatorStore struct {
	*tracedStore
	mutator
}

// Get chooses one of the two that are embedded.
func (s *mutatorStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	return s.tracedStore.Get(ctx, key, opts...)
}

// A mutateGetterStore wraps a store that is a MutateGetter, as a node and a client are.
type mutateGetterStore struct {
	*tracedStore
	mutateGetter
}

// Get takes a short way while there is no provider. A node that is alone reads so fast that each further
// call shows, since it copies the item.
func (s *mutateGetterStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	if s.tracedStore.tracer.shouldSkipSpan(ctx) {
		return s.getter.Get(ctx, key, opts...)
	}
	return s.tracedStore.Get(ctx, key, opts...)
}
