package kvotel_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"example.com/kvstore"
	"example.com/kvstore/contrib/telemetry/kvotel"
	"example.com/kvstore/crdt"
	"example.com/kvstore/gateway"
	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

func open(t testing.TB, o *kvstore.Options) *kvstore.DB {
	db, err := kvstore.Open("", o)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func recorded() (*sdk.TracerProvider, *tracetest.SpanRecorder) {
	spans := tracetest.NewSpanRecorder()
	return sdk.NewTracerProvider(sdk.WithSpanProcessor(spans)), spans
}

func wrap(s kvstore.Store, opts ...kvotel.Option) (kvstore.Store, *tracetest.SpanRecorder) {
	provider, spans := recorded()
	return kvotel.Wrap(s, append(opts, kvotel.WithTracerProvider(provider))...), spans
}

// told gives a line for each span that has ended, with what it has beyond the attributes of all spans.
func told(t *testing.T, spans *tracetest.SpanRecorder) (lines []string) {
	for _, s := range spans.Ended() {
		var words []string
		for _, a := range s.Attributes() {
			words = append(words, fmt.Sprint(a.Key, "=", a.Value.AsInterface()))
		}
		require.Equal(t, []string{"db.system.name=kvstore", "db.operation.name=" + s.Name()}, words[:2])
		require.Equal(t, trace.SpanKindClient, s.SpanKind())
		require.Empty(t, s.Events())
		if s.Status().Code == codes.Error {
			words = append(words, "failed("+s.Status().Description+")")
		}
		lines = append(lines, strings.Join(slices.Insert(words[2:], 0, s.Name()), " "))
	}
	return lines
}

// callAll makes each call once, and checks that it has its effect.
func callAll(ctx context.Context, t *testing.T, s kvstore.Store) {
	_, err := s.Put(ctx, "k", []byte("secret"), kvstore.TTL(time.Hour))
	require.NoError(t, err)
	it, err := s.Get(ctx, "k")
	require.NoError(t, err)
	require.NotZero(t, it.Expires)
	_, err = s.Update(ctx, "k", func(it kvstore.Item) ([]byte, error) { return append(it.Value, '!'), nil })
	require.NoError(t, err)
	require.NoError(t, s.Touch(ctx, "k", time.Minute))

	var b kvstore.Batch
	b.Put("a", nil)
	b.Delete("b")
	require.NoError(t, s.Apply(ctx, &b))
	items, err := s.GetMany(ctx, []string{"a", "b", "k"})
	require.NoError(t, err)
	require.Equal(t, "secret!", string(items[2].Value))
	for it, err := range s.Scan(ctx, kvstore.Prefix("k")) {
		require.NoError(t, err)
		require.Equal(t, "k", it.Key)
	}
	for e, err := range s.Watch(ctx, kvstore.Key("k")) {
		require.NoError(t, err)
		require.Equal(t, kvstore.Stored, e.Kind)
		break
	}
	require.NoError(t, s.Delete(ctx, "k"))

	n, err := s.Counter("n").AddAndGet(ctx, 2)
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
	require.NoError(t, s.Set("s").Add(ctx, "secret"))
	require.NoError(t, s.Map("m").Counter("secret").Add(ctx, 3))
	n, err = s.Map("m").Counter("secret").Value(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 3, n)
}

// bare hides all methods of a store but those of the interface.
type bare struct{ kvstore.Store }

func TestEachCallHasASpanWithoutKeysAndValues(t *testing.T) {
	for _, inner := range []kvstore.Store{open(t, nil), bare{open(t, nil)}} {
		s, spans := wrap(inner)
		elsewhere, _ := recorded()
		ctx, request := elsewhere.Tracer("shop").Start(t.Context(), "request")
		callAll(ctx, t, s)
		require.Equal(t, []string{
			"put", "get", "update", "touch", "apply db.operation.batch.size=2", "get_many db.operation.batch.size=3",
			"scan", "watch", "delete", "mutate", "mutate", "mutate", "get",
		}, told(t, spans))
		for _, span := range spans.Ended() {
			require.Equal(t, request.SpanContext(), span.Parent())
		}
	}
}

func TestWithKeys(t *testing.T) {
	s, spans := wrap(open(t, nil), kvotel.WithKeys())
	callAll(t.Context(), t, s)
	_, err := s.GetMany(t.Context(), slices.Repeat([]string{"k"}, 11))
	require.NoError(t, err)
	var queries []string
	for _, line := range told(t, spans) {
		_, query, _ := strings.Cut(line, "db.query.text=")
		query, _, _ = strings.Cut(query, " db.")
		queries = append(queries, query)
	}
	require.Equal(t, []string{
		`put "k"`, `get "k"`, `update "k"`, `touch "k"`, `apply "a" "b"`, `get_many "a" "b" "k"`, `scan "k"`, `watch "k"`,
		`delete "k"`, `mutate "n"`, `mutate "s"`, `mutate "m"`, `get "m"`, "get_many " + strings.Repeat(`"k" `, 10) + "...",
	}, queries)
}

func TestWithKeysNamesAGroup(t *testing.T) {
	s, spans := wrap(open(t, nil), kvotel.WithKeys())
	carts := kvstore.Group("carts")
	_, err := s.Put(t.Context(), carts.Key("ann"), nil)
	require.NoError(t, err)
	for _, err := range s.Scan(t.Context(), carts) {
		require.NoError(t, err)
	}
	for _, err := range s.Watch(t.Context(), carts) {
		require.NoError(t, err)
		break
	}
	require.Equal(t, []string{
		`put db.query.text=put "ann" of group "carts"`,
		`scan db.query.text=scan group "carts"`,
		`watch db.query.text=watch group "carts"`,
	}, told(t, spans))
}

func TestErrorsAreToldByTheirKind(t *testing.T) {
	ctx, db := t.Context(), open(t, nil)
	_, err := db.Put(ctx, "secret", []byte("secret"))
	require.NoError(t, err)
	s, spans := wrap(db)

	_, err = s.Get(ctx, "absent")
	require.Same(t, kvstore.ErrNotFound, err)
	_, err = s.Put(ctx, "secret", nil, kvstore.IfAbsent)
	require.ErrorIs(t, err, kvstore.ErrConflict)
	require.ErrorIs(t, s.Counter("secret").Add(ctx, 1), kvstore.ErrWrongType)
	own := errors.New("secret")
	_, err = s.Update(ctx, "secret", func(kvstore.Item) ([]byte, error) { return nil, own })
	require.ErrorIs(t, err, own)
	require.Panics(t, func() { s.Update(ctx, "other", func(kvstore.Item) ([]byte, error) { panic("secret") }) })
	var none context.Context
	require.ErrorIs(t, s.Delete(none, "secret"), kvstore.ErrInvalid)

	require.NoError(t, db.Close())
	_, err = s.Update(ctx, "secret", func(kvstore.Item) ([]byte, error) { return nil, own })
	require.ErrorIs(t, err, kvstore.ErrClosed)
	for _, err := range s.Scan(ctx) {
		require.ErrorIs(t, err, kvstore.ErrClosed)
	}
	for _, err := range s.Watch(ctx) {
		require.ErrorIs(t, err, kvstore.ErrClosed)
	}
	require.Equal(t, []string{
		"get",
		"put",
		"mutate error.type=wrong_type failed(" + kvstore.ErrWrongType.Error() + ")",
		"update",
		"update error.type=panic failed(the call has panicked)",
		"update error.type=closed failed(" + kvstore.ErrClosed.Error() + ")",
		"scan error.type=closed failed(" + kvstore.ErrClosed.Error() + ")",
		"watch error.type=closed failed(" + kvstore.ErrClosed.Error() + ")",
	}, told(t, spans))
}

// onlyMutator is a store that is a Mutator, and no MutateGetter.
type onlyMutator struct {
	kvstore.Store
	mutates
}

type mutates interface {
	Mutate(context.Context, string, crdt.Mutation, kvstore.Consistency) error
}

func TestTheWrapperHasTheInterfacesOfItsStore(t *testing.T) {
	db := open(t, nil)
	require.NotImplements(t, (*kvstore.Mutator)(nil), kvotel.Wrap(bare{db}))
	require.NotImplements(t, (*kvstore.MutateGetter)(nil), kvotel.Wrap(onlyMutator{db, db}))

	s, spans := wrap(onlyMutator{db, db})
	require.NoError(t, kvstore.MergeableBy(s.(kvstore.Mutator)).Counter("n").Add(t.Context(), 1))
	require.Equal(t, []string{"mutate"}, told(t, spans))

	s, spans = wrap(db)
	n, err := kvstore.MergeableBy(s.(kvstore.MutateGetter)).Counter("n").AddAndGet(t.Context(), 1)
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
	require.Equal(t, []string{"mutate"}, told(t, spans))
}

func TestMirrorsAndLocks(t *testing.T) {
	ctx, flags := t.Context(), kvstore.Group("flags")
	s, spans := wrap(open(t, nil))
	mirror, err := typed.NewMirror[bool](ctx, s, nil, flags)
	require.NoError(t, err)
	defer mirror.Close()
	require.Equal(t, []string{"watch"}, told(t, spans), "the span has ended, and the watch goes on")
	_, err = s.Put(ctx, flags.Key("dark"), []byte("true"))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		on, _ := mirror.Get("dark")
		return on
	}, time.Minute, time.Millisecond)

	held, err := lock.Acquire(ctx, s, "job", time.Minute)
	require.NoError(t, err)
	require.NoError(t, held.Release(ctx))
}

func TestAGatewayHeedsTheGrantsBehindTheWrapper(t *testing.T) {
	const token = "the token of those who read"
	db := open(t, &kvstore.Options{Grants: []kvstore.Grant{{Name: "readers", Tokens: []string{token}, Read: []string{"open/"}}}})
	handler := gateway.Handler(kvotel.Wrap(kvotel.Wrap(db)), nil)
	for key, want := range map[string]int{"open/k": http.StatusNotFound, "closed/k": http.StatusForbidden} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/kv/"+key, nil)
		r.Header.Set("Authorization", "Bearer "+token)
		handler.ServeHTTP(w, r)
		require.Equal(t, want, w.Code, key)
	}
}

// placeholder is the global provider before any test has set one.
var placeholder = otel.GetTracerProvider()

func TestTheGlobalProviderMayComeLater(t *testing.T) {
	if otel.GetTracerProvider() != placeholder {
		t.Skip("a process has no provider only once")
	}
	db := open(t, nil)
	s := kvotel.Wrap(db)
	allocations := func(s kvstore.Store) float64 {
		return testing.AllocsPerRun(1000, func() {
			s.Get(t.Context(), "k")
			s.Touch(t.Context(), "", 0)
		})
	}
	require.Equal(t, allocations(db), allocations(s))

	provider, spans := recorded()
	otel.SetTracerProvider(provider)
	require.NoError(t, s.Delete(t.Context(), "k"))
	require.NoError(t, kvotel.Wrap(db).Delete(t.Context(), "k"))
	require.Equal(t, []string{"delete", "delete"}, told(t, spans))
}

func TestScanKeepsNoArgument(t *testing.T) {
	store, spans := wrap(open(t, nil), kvotel.WithKeys())
	_, err := store.Put(t.Context(), "user/1", nil)
	require.NoError(t, err)
	buffer := []byte("user/1")
	_, err = store.Get(t.Context(), unsafe.String(&buffer[0], len(buffer)))
	require.NoError(t, err)
	items := store.Scan(t.Context(), kvstore.Prefix(unsafe.String(&buffer[0], len("user/"))))
	copy(buffer, "######")
	var keys []string
	for it, err := range items {
		require.NoError(t, err)
		keys = append(keys, it.Key)
	}
	require.Equal(t, []string{"user/1"}, keys)
	require.NotContains(t, strings.Join(told(t, spans), " "), "#")
}
