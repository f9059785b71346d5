package gateway

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// events is a caller's end of GET /watch.
type events struct {
	t *testing.T
	*http.Response
	in *bufio.Reader
	id string
}

func watchAt(t *testing.T, addr, query, lastID string) *events {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, "GET", "http://"+addr+"/watch?"+query, nil)
	require.NoError(t, err)
	r.Close = true
	r.Header.Set("Last-Event-ID", lastID)
	answer, err := http.DefaultTransport.RoundTrip(r)
	require.NoError(t, err)
	t.Cleanup(func() { answer.Body.Close() })
	return &events{t: t, Response: answer, in: bufio.NewReader(answer.Body)}
}

// want reads the next event, and matches its data. It skips stale, which a slow machine may cause.
func (e *events) want(name, data string) {
	e.t.Helper()
	fields := map[string]string{}
	for {
		line, err := e.in.ReadString('\n')
		require.NoError(e.t, err)
		if line == "\n" && fields["event"] != "" && fields["event"] != "stale" && (name == "caught_up" || fields["event"] != "caught_up") {
			break
		}
		field, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": ")
		fields[field] = value
	}
	require.Equal(e.t, name, fields["event"])
	require.Regexp(e.t, data, fields["data"])
	e.id = fields["id"]
}

func TestWatch(t *testing.T) {
	db := open(t, nil)
	s, c := serve(t, db, nil), caller{t, Handler(db, nil)}
	c.want(204, "PUT /kv/dark?group=flags", "two\n\nlines")
	e := watchAt(t, s.Addr(), "group=flags", "")
	require.Equal(t, "text/event-stream", e.Header.Get("Content-Type"))
	e.want("stored", `^{"group":"flags","key":"dark","value":"two\\n\\nlines","version":".*}$`)
	e.want("caught_up", `^{"age_ms":\d+}$`)
	before := e.id
	one := watchAt(t, s.Addr(), "group=flags&key=dark&heartbeat=true", "")
	one.want("stored", `"key":"dark"`)
	one.want("caught_up", "")
	one.want("caught_up", "")

	c.want(204, "DELETE /kv/dark?group=flags", "")
	e.want("deleted", `^{"group":"flags","key":"dark","value":null`)
	watchAt(t, s.Addr(), "group=flags&cursor="+before, e.id).want("caught_up", "")
	watchAt(t, s.Addr(), "group=flags&cursor="+before, "").want("reset", "^{}$")

	all := watchAt(t, s.Addr(), "prefix=", "")
	all.want("caught_up", "")
	c.want(204, "PUT /kv/%FF", "\xff")
	all.want("stored", `^{"key":{"base64":"/w=="},"value":{"base64":"/w=="}`)
	require.NoError(t, db.Close())
	all.want("error", `"error":"closed"`)
}

func TestWatchRefusals(t *testing.T) {
	db := open(t, nil)
	c := caller{t, Handler(db, nil)}
	for _, query := range []string{"", "key=", "key=k&prefix=p", "group=g&prefix=", "key=k&level=one", "key=k&cursor=x", "key=k&heartbeat=often", "key=k&ttl=1"} {
		c.want(400, "GET /watch?"+query, "")
	}
	c.want(414, "GET /watch?key="+strings.Repeat("k", 10000), "")
	c.want(400, "GET /watch?key=k", "", "Last-Event-ID: x")
	require.Empty(t, c.want(200, "HEAD /watch?key=k", "").Body.String())
	caller{t, Handler(struct{ kvstore.KV }{db}, nil)}.want(501, "GET /watch?key=k", "")
}

// TestWatchOutlastsPatience: an idle stream has no deadline, and one whose caller has gone ends.
func TestWatchOutlastsPatience(t *testing.T) {
	db := open(t, nil)
	own := httptest.NewUnstartedServer(Handler(db, nil))
	own.Config.WriteTimeout = time.Second
	own.Start()
	t.Cleanup(own.Close) // after the callers have gone, or it would wait for them
	s := serve(t, db, &Options{Patience: time.Second})
	streams := []*events{watchAt(t, s.Addr(), "key=k", ""), watchAt(t, own.Listener.Addr().String(), "key=k", "")}
	_, err := db.Put(t.Context(), "clock", nil, kvstore.TTL(1500*time.Millisecond))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		_, err := db.Get(t.Context(), "clock")
		return err != nil
	}, time.Minute, 50*time.Millisecond)
	caller{t, Handler(db, nil)}.want(204, "PUT /kv/k", "late")
	for _, e := range streams {
		e.want("stored", "late")
		e.Body.Close()
	}
	require.Eventually(t, func() bool { return db.Metrics().Watches == 0 }, time.Minute, 10*time.Millisecond)
}

// TestShutdownEndsWatches: also that of a caller who does not read, and at a server of the user's.
func TestShutdownEndsWatches(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	db := open(t, nil)
	for i := range 24 {
		_, err := db.Put(t.Context(), fmt.Sprint("large/", i), make([]byte, 1<<20))
		require.NoError(t, err)
	}
	o := &Options{Patience: time.Hour}
	s, own := serve(t, db, o), httptest.NewServer(Handler(db, o))
	defer own.Close()
	for addr, shutdown := range map[string]func(context.Context) error{s.Addr(): s.Shutdown, own.Listener.Addr().String(): own.Config.Shutdown} {
		idle := watchAt(t, addr, "key=k", "")
		idle.want("caught_up", "")
		watchAt(t, addr, "prefix=large/", "").want("stored", "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		require.NoError(t, shutdown(ctx))
		cancel()
		rest, err := io.ReadAll(idle.in)
		require.NoError(t, err)
		require.NotContains(t, string(rest), "error")
	}
}

// A closingWriter is an answer during whose first write the server shuts down.
type closingWriter struct {
	*httptest.ResponseRecorder
	shutdown func()
	deadline atomic.Pointer[time.Time]
	// allowed is how long each later write could have waited for the caller.
	allowed []time.Duration
}

func (w *closingWriter) RegisterOnShutdown(f func()) { w.shutdown = f }

func (w *closingWriter) SetWriteDeadline(t time.Time) error {
	if t.IsZero() {
		t = time.Now().Add(24 * time.Hour)
	}
	w.deadline.Store(&t)
	return nil
}

func (w *closingWriter) WriteString(s string) (int, error) {
	w.shutdown()
	synctest.Wait()
	w.allowed = append(w.allowed, time.Until(*w.deadline.Load()))
	return len(s), nil
}

// endlessEvents has events at hand even when its context has ended, as a watch that is behind does.
type endlessEvents struct{ kvstore.KV }

func (endlessEvents) Watch(context.Context, ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	return func(yield func(kvstore.Event, error) bool) {
		for i := 0; i < 3 && yield(kvstore.Event{Kind: kvstore.Stored}, nil); i++ {
		}
	}
}

func TestEventsDoNotPutOffAShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &closingWriter{ResponseRecorder: httptest.NewRecorder()}
		ctx := context.WithValue(t.Context(), http.ServerContextKey, w)
		Handler(endlessEvents{}, &Options{Patience: time.Hour}).ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "http://localhost/watch?prefix=", nil))
		require.Greater(t, len(w.allowed), 4)
		require.LessOrEqual(t, slices.Max(w.allowed), disconnectProbeInterval)
	})
}

func TestWatchesLeaveRoomForCalls(t *testing.T) {
	s := serve(t, open(t, nil), &Options{MaxConnections: 32})
	for range 28 {
		watchAt(t, s.Addr(), "key=k", "").want("caught_up", "")
	}
	require.Equal(t, 503, watchAt(t, s.Addr(), "key=k", "").StatusCode)
	conn, err := net.Dial("tcp", s.Addr())
	require.NoError(t, err)
	defer conn.Close()
	fmt.Fprint(conn, "GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n")
	answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	require.Equal(t, 404, answer.StatusCode)
}

func TestWatchBehindMiddlewareThatHidesFlush(t *testing.T) {
	recorder := httptest.NewRecorder()
	Handler(open(t, nil), nil).ServeHTTP(struct{ http.ResponseWriter }{recorder}, httptest.NewRequest("GET", "http://localhost/watch?key=k", nil))
	require.Contains(t, recorder.Body.String(), "give its response writer an Unwrap method")
}
