package kvotel

import (
	"context"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/bridge"
)

// Counter, Set and Map get a handle from the wrapped store and add tracing to it. They cannot build their own
// handles, because the wrapped store may rewrite keys, or may not implement Mutator.

func (s *tracedStore) Counter(key string) kvstore.Counter {
	return bridge.Intercept(s.inner.Counter(key), s.wrapMutator)
}

func (s *tracedStore) Set(key string) kvstore.Set {
	return bridge.Intercept(s.inner.Set(key), s.wrapMutator)
}

func (s *tracedStore) Map(key string) kvstore.Map {
	return bridge.Intercept(s.inner.Map(key), s.wrapMutator)
}

// wrapMutator adds tracing to m. The result has MutateAndGet only if m does.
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

func (m mutateGetter) MutateAndGet(
	ctx context.Context, key string, change crdt.Mutation, level kvstore.Consistency,
) (it kvstore.Item, err error) {
	ctx, span := m.tracer.start(ctx, opMutate, key)
	defer endSpan(span, &err)
	return m.getter.MutateAndGet(ctx, key, change, level)
}

// A tracedMutatorStore wraps a store that is a Mutator.
type tracedMutatorStore struct {
	*tracedStore
	mutator
}

// Get resolves the ambiguity between the Get methods of the two embedded types.
func (s *tracedMutatorStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	return s.tracedStore.Get(ctx, key, opts...)
}

// A tracedMutateGetterStore wraps a store that implements MutateGetter, such as a node or a client.
type tracedMutateGetterStore struct {
	*tracedStore
	mutateGetter
}

// Get calls the wrapped store directly while no tracer provider is set. Going through tracedStore.Get would copy
// the item once more, which measurably slows reads on a single node.
func (s *tracedMutateGetterStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	if s.tracedStore.tracer.shouldSkipSpan(ctx) {
		return s.getter.Get(ctx, key, opts...)
	}
	return s.tracedStore.Get(ctx, key, opts...)
}
