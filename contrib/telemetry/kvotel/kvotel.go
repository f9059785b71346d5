// Package kvotel records an OpenTelemetry span for each call to a kvstore.Store.
//
//	store := kvotel.Wrap(db)
//
// The spans follow the semantic conventions for database clients. Each span is named after its call: get, get_many,
// put, delete, update, touch, apply, scan, watch, or mutate for a change to a counter, set or map. A scan's span
// lasts until the iteration ends. A watch's span lasts until the watch first catches up.
//
// Spans never contain values, and contain keys only with WithKeys. Because error messages may quote keys or values,
// a span records only the kind of error. A missing key, a failed condition and an error returned by an Update
// callback are normal results, and are not recorded as errors. A panic in an Update is recorded as an error. The
// attribute error.type has the kind of error, such as "timeout".
package kvotel

import (
	"context"
	"errors"
	"iter"
	"time"

	"go.opentelemetry.io/otel/trace"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
)

// An Option configures Wrap.
type Option func(*settings)

type settings struct {
	provider trace.TracerProvider
	keys     bool
}

// WithTracerProvider sets the provider that creates the spans. The default is the global provider, which may be set
// after Wrap is called.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(s *settings) { s.provider = p }
}

// WithKeys records up to ten keys of each call in the db.query.text attribute. Do not use it if keys contain tokens
// or personal data.
func WithKeys() Option {
	return func(s *settings) { s.keys = true }
}

// Wrap returns a store that traces each call and forwards it to s. The result implements kvstore.Mutator or
// kvstore.MutateGetter if s does, and a gateway that serves it enforces the grants of s. The caller must still
// close s itself.
func Wrap(s kvstore.Store, opts ...Option) kvstore.Store {
	var given settings
	for _, o := range opts {
		o(&given)
	}
	t := newTracer(given)
	wrapped := &tracedStore{bridge.Observer{Store: s}, t, s}
	switch m := s.(type) {
	case kvstore.MutateGetter:
		return &tracedMutateGetterStore{wrapped, mutateGetter{mutator{t, m}, m}}
	case kvstore.Mutator:
		return &tracedMutatorStore{wrapped, mutator{t, m}}
	}
	return wrapped
}

type tracedStore struct {
	bridge.Observer
	tracer *tracer
	inner  kvstore.Store
}

func (s *tracedStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (it kvstore.Item, err error) {
	ctx, span := s.tracer.start(ctx, opGet, key)
	defer endSpan(span, &err)
	return s.inner.Get(ctx, key, opts...)
}

func (s *tracedStore) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) (items []kvstore.Item, err error) {
	ctx, span := s.tracer.start(ctx, opGetMany, keys...)
	defer endSpan(span, &err)
	setBatchSize(span, len(keys))
	return s.inner.GetMany(ctx, keys, opts...)
}

func (s *tracedStore) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (v kvstore.Version, err error) {
	ctx, span := s.tracer.start(ctx, opPut, key)
	defer endSpan(span, &err)
	return s.inner.Put(ctx, key, value, opts...)
}

func (s *tracedStore) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) (err error) {
	ctx, span := s.tracer.start(ctx, opDelete, key)
	defer endSpan(span, &err)
	return s.inner.Delete(ctx, key, opts...)
}

func (s *tracedStore) Update(
	ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption,
) (it kvstore.Item, err error) {
	ctx, span := s.tracer.start(ctx, opUpdate, key)
	if span == nil || fn == nil {
		defer endSpan(span, &err)
		return s.inner.Update(ctx, key, fn, opts...)
	}
	// Assume a panic until the call returns normally.
	failure := errPanic
	defer endSpan(span, &failure)
	var declined error
	it, err = s.inner.Update(ctx, key, func(it kvstore.Item) (value []byte, _ error) {
		value, declined = fn(it)
		return value, declined
	}, opts...)
	failure = err
	if declined != nil && errors.Is(err, declined) {
		failure = nil
	}
	return it, err
}

func (s *tracedStore) Touch(ctx context.Context, key string, ttl time.Duration) (err error) {
	ctx, span := s.tracer.start(ctx, opTouch, key)
	defer endSpan(span, &err)
	return s.inner.Touch(ctx, key, ttl)
}

func (s *tracedStore) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) (err error) {
	var keys []string
	if s.tracer.keys && b != nil {
		for key := range b.All() {
			keys = append(keys, key)
		}
	}
	ctx, span := s.tracer.start(ctx, opApply, keys...)
	defer endSpan(span, &err)
	if b != nil {
		setBatchSize(span, b.Len())
	}
	return s.inner.Apply(ctx, b, opts...)
}

func (s *tracedStore) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	opts = run.CloneOptions(opts)
	return func(yield func(kvstore.Item, error) bool) {
		var failed error
		ctx, span := s.tracer.start(ctx, opScan, keysFromOptions(opts)...)
		defer endSpan(span, &failed)
		for it, err := range s.inner.Scan(ctx, opts...) {
			if err != nil {
				failed = err
			}
			if !yield(it, err) {
				return
			}
		}
	}
}

// Watch traces a watch until it first catches up. The span ends early because a watch may last as long as the
// process, and spans are exported only after they end.
func (s *tracedStore) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	opts = run.CloneOptions(opts)
	return func(yield func(kvstore.Event, error) bool) {
		ctx, span := s.tracer.start(ctx, opWatch, keysFromOptions(opts)...)
		defer endSpan(span, new(error))
		for e, err := range s.inner.Watch(ctx, opts...) {
			if err != nil || e.Kind == kvstore.CaughtUp {
				endSpan(span, &err)
			}
			if !yield(e, err) {
				return
			}
		}
	}
}

// keysFromOptions returns the key or prefix to which a scan or watch is limited, or nil.
func keysFromOptions[Option any](opts []Option) []string {
	// Ignore the error, because the wrapped store rejects invalid options itself.
	call, _ := kvstore.CallOf(opts)
	if limit := call.Key + call.Prefix; limit != "" {
		return []string{limit}
	}
	return nil
}
