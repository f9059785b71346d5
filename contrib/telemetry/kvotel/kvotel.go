// Package kvotel gives each call of a kvstore.Store a span of OpenTelemetry.
//
//	store := kvotel.Wrap(db)
//
// The spans follow the conventions for database clients. Each is named after its call: get, get_many,
// put, delete, update, touch, apply, scan, watch, or mutate for a change of a counter, set or map. The span
// of a scan lasts as long as its loop, and that of a watch until the watch has first caught up.
//
// A span has no value, and no key unless WithKeys is given. Since the text of an error may quote either,
// a span tells only which kind of error it was. A key that is not found, a condition that does not hold and
// an error by which the function of an Update declines are answers, and no errors. A panic in an Update is one.
package kvotel

import (
	"context"
	"errors"
	"iter"
	"time"

	"go.opentelemetry.io/otel/trace"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

// An Option is a setting of Wrap.
type Option func(*settings)

type settings struct {
	provider trace.TracerProvider
	keys     bool
}

// WithTracerProvider names the provider of the spans. The default is the global one, which may be set
// after Wrap.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(s *settings) { s.provider = p }
}

// WithKeys puts the keys of each call into the attribute db.query.text, at most ten. Leave it out if keys
// hold tokens or personal data.
func WithKeys() Option {
	return func(s *settings) { s.keys = true }
}

// Wrap gives a store that passes each call to s, in a span. It is a kvstore.Mutator or MutateGetter if s
// is one, and a gateway in front of it heeds the grants of s. Keep s to close it.
func Wrap(s kvstore.Store, opts ...Option) kvstore.Store {
	var given settings
	for _, o := range opts {
		o(&given)
	}
	t := newTracer(given)
	wrapped := &tracedStore{bridge.Observer{Store: s}, t, s}
	switch m := s.(type) {
	case kvstore.MutateGetter:
		return &mutateGetterStore{wrapped, mutateGetter{mutator{t, m}, m}}
	case kvstore.Mutator:
		return &mutatorStore{wrapped, mutator{t, m}}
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

func (s *tracedStore) Update(ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption) (it kvstore.Item, err error) {
	ctx, span := s.tracer.start(ctx, opUpdate, key)
	if span == nil || fn == nil {
		defer endSpan(span, &err)
		return s.inner.Update(ctx, key, fn, opts...)
	}
	failure := errPanic // until the call returns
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

// Watch ends its span early, because a watch may last as long as the process, and a span is exported only
// when it has ended.
func (s *tracedStore) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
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

// keysFromOptions gives the key or the prefix that a scan or a watch is limited to, if there is one.
func keysFromOptions[Option any](opts []Option) []string {
	call, _ := kvstore.CallOf(opts) // the store refuses bad options itself
	if limit := call.Key + call.Prefix; limit != "" {
		return []string{limit}
	}
	return nil
}
