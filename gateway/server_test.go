package gateway

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func serve(t *testing.T, kv kvstore.KV, o *Options) *Server {
	s, err := Listen("127.0.0.1:0", kv, o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// begin sends a request's first line and Host on a new connection, and then rest.
func begin(t *testing.T, s *Server, request, rest string) net.Conn {
	c, err := net.Dial("tcp", s.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	io.WriteString(c, request+" HTTP/1.1\r\nHost: localhost\r\n"+rest) // the server may hang up first
	return c
}

// statusOn is the status of the next answer, or 0 if none comes.
func statusOn(c net.Conn) int {
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	return res.StatusCode
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, time.Minute, time.Millisecond)
}

// A scanner is a store whose scan is a given one.
type scanner struct {
	kvstore.KV
	items iter.Seq2[kvstore.Item, error]
}

func (s scanner) Scan(context.Context, ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return s.items
}

func TestListeningBeyondLoopback(t *testing.T) {
	withTLS := func(auth tls.ClientAuthType, cas *x509.CertPool) *Options {
		return &Options{TLS: &tls.Config{Certificates: []tls.Certificate{{}}, ClientAuth: auth, ClientCAs: cas}}
	}
	for o, allowed := range map[*Options]bool{
		{}: false, {Token: "secret"}: true, {Authenticated: true}: true,
		withTLS(tls.RequireAnyClientCert, x509.NewCertPool()):       false,
		withTLS(tls.RequireAndVerifyClientCert, nil):                false,
		withTLS(tls.RequireAndVerifyClientCert, x509.NewCertPool()): true,
	} {
		require.Equal(t, allowed, o.validateListenSecurity(&net.TCPAddr{}, false) == nil, "%+v", o)
	}
	_, err := Listen("127.0.0.1:0", nil, &Options{TLS: &tls.Config{}})
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	_, err = Listen(serve(t, nil, nil).Addr(), nil, nil)
	require.ErrorIs(t, err, kvstore.ErrListen)
}

func TestTLS(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	defer certified.Close()
	res, err := certified.Client().Head("https://" + serve(t, open(t, nil), &Options{TLS: certified.TLS}).Addr() + "/kv/k")
	require.NoError(t, err)
	require.Equal(t, 404, res.StatusCode)
}

func TestPublicAuthoritiesAreNoCredential(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	defer certified.Close()
	for _, cas := range []*x509.CertPool{nil, x509.NewCertPool()} {
		chosen := &tls.Config{Certificates: certified.TLS.Certificates, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: cas}
		s := serve(t, open(t, nil), &Options{TLS: &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return chosen, nil }}})
		_, err := certified.Client().Head("https://" + s.Addr() + "/kv/k")
		require.Equal(t, cas == nil, err != nil, "%v", err)
	}
}

func TestSizes(t *testing.T) {
	s := serve(t, open(t, nil), &Options{MaxBodyBytes: 3})
	for rest, status := range map[string]int{
		"Content-Length: 3\r\n\r\nabc":                             204,
		"Content-Length: 999999999999\r\n\r\n":                     413,
		"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n":  204,
		"Transfer-Encoding: chunked\r\n\r\n4\r\nabcd\r\n0\r\n\r\n": 413,
		"Long: " + strings.Repeat("x", maxHeaderBytes+8<<10):       431,
	} {
		require.Equal(t, status, statusOn(begin(t, s, "PUT /kv/k", rest)), "%.60s", rest)
	}
	cut := begin(t, s, "PUT /kv/k", "Content-Length: 3\r\n\r\nab")
	require.NoError(t, cut.(*net.TCPConn).CloseWrite())
	require.Equal(t, 400, statusOn(cut))
}

// awaitConnections waits until so many are open, and so many of those may give way.
func awaitConnections(t *testing.T, s *Server, open, spare int) {
	t.Helper()
	eventually(t, func() bool {
		s.conns.mu.Lock()
		defer s.conns.mu.Unlock()
		return len(s.conns.mu.open) == open && s.conns.mu.evictable.Len() == spare
	})
}

const withToken = "Authorization: Bearer secret\r\n"

func TestConnectionsInUseStay(t *testing.T) {
	s := serve(t, open(t, nil), &Options{MaxConnections: 1, Token: "secret", Patience: time.Hour})
	first := begin(t, s, "PUT /kv/k", withToken+"Content-Length: 1\r\n\r\n")
	awaitConnections(t, s, 1, 0)
	require.Zero(t, statusOn(begin(t, s, "GET /kv/k", withToken+"\r\n")))
	io.WriteString(first, "v")
	require.Equal(t, 204, statusOn(first))

	awaitConnections(t, s, 1, 1)
	require.Equal(t, 200, statusOn(begin(t, s, "GET /kv/k", withToken+"\r\n")), "an idle one gives way")
	_, err := first.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}

func TestStrangersGiveWay(t *testing.T) {
	probe := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	for _, rest := range []string{"", "\r\n", "Content-Length: 1\r\n\r\n"} { // in the headers, refused, in the body
		s := serve(t, open(t, nil), &Options{MaxConnections: 2, Token: "secret", Patience: time.Hour, Next: probe})
		for range 5 {
			begin(t, s, "PUT /kv/k", rest)
		}
		require.Equal(t, 200, statusOn(begin(t, s, "GET /readyz", "\r\n")), "%q", rest)
		require.Equal(t, 404, statusOn(begin(t, s, "GET /kv/k", withToken+"\r\n")), "%q", rest)
	}
}

func TestSlowCallersAreDropped(t *testing.T) {
	endless := scanner{items: func(yield func(kvstore.Item, error) bool) {
		for yield(kvstore.Item{Key: strings.Repeat("k", 1<<16)}, nil) {
		}
	}}
	h := Handler(endless, &Options{Patience: 50 * time.Millisecond})
	s := serve(t, nil, &Options{Patience: time.Hour, Next: http.StripPrefix("/mounted", h)})
	begin(t, s, "PUT /mounted/kv/k", "Content-Length: 2\r\n\r\na")
	statusOn(begin(t, s, "GET /mounted/scan", "\r\n")) // now both were accepted
	awaitConnections(t, s, 0, 0)
	require.Zero(t, h.(*handler).buffered.Load())
}

func TestBuffersAndShutdown(t *testing.T) {
	s := serve(t, open(t, nil), &Options{MaxBufferedBytes: 1})
	c, large := caller{t, s.http.Handler}, strings.Repeat("v", 200_000)
	c.want(204, "PUT /kv/large", large)
	slow := begin(t, s, "PUT /kv/slow", "Content-Length: 200001\r\n\r\n"+large)
	eventually(t, func() bool { return c.h.(*handler).buffered.Load() > 100_000 })
	c.want(503, "PUT /kv/large", large)
	c.want(503, "GET /kv/large", "")
	c.want(503, "GET /scan", "")
	c.want(204, "PUT /kv/small", "v")

	s.http.RegisterOnShutdown(func() { io.WriteString(slow, "!") })
	require.NoError(t, s.Shutdown(t.Context()))
	require.Equal(t, 204, statusOn(slow))
	require.Equal(t, large+"!", c.get("/kv/slow"))
}

// A waiter is a store whose Get tells its context, and lasts as long as that or the test.
type waiter struct {
	kvstore.KV
	began chan context.Context
	over  <-chan struct{}
}

func (w waiter) Get(ctx context.Context, _ string, _ ...kvstore.GetOption) (kvstore.Item, error) {
	w.began <- ctx
	select {
	case <-ctx.Done():
	case <-w.over:
	}
	return kvstore.Item{}, context.Canceled
}

// TestCloseEndsRunningCalls: package http does not watch a connection that has unread input.
func TestCloseEndsRunningCalls(t *testing.T) {
	for _, rest := range []string{"\r\n", "Content-Length: 1\r\n\r\nx"} {
		store := waiter{began: make(chan context.Context, 1), over: t.Context().Done()}
		s := serve(t, store, nil)
		begin(t, s, "GET /kv/k", rest)
		ctx, closed := <-store.began, make(chan error, 1)
		go func() { closed <- s.Close() }()
		eventually(t, func() bool { return ctx.Err() != nil })
		require.NoError(t, <-closed)
	}
}

func TestBodiesCountInFull(t *testing.T) {
	const free = 3 * unmeteredBytes // the small steps at the beginning, and one at the end
	for size := 100_000; size < 16<<20; size += size / 3 {
		c := &call{handler: Handler(nil, nil).(*handler), w: httptest.NewRecorder()}
		c.r = httptest.NewRequest("PUT", "/kv/k", strings.NewReader(strings.Repeat("v", size)))
		body, err := c.readBody()
		require.NoError(t, err)
		require.Equal(t, size, len(body))
		require.LessOrEqual(t, int64(cap(body)), c.handler.buffered.Load()+free, "of %d bytes", size)
	}
}

func TestFailedScanIsNotTakenForWhole(t *testing.T) {
	for failure, want := range map[error]string{
		kvstore.ErrUnavailable: `^{"key":"a".*\n{"error":"unavailable".*\n$`,
		kvstore.ErrDataLoss:    `^{"key":"a".*\n{"key":"b".*\n{"error":"data_loss".*\n$`,
	} {
		s := serve(t, scanner{items: func(yield func(kvstore.Item, error) bool) {
			_ = yield(kvstore.Item{Key: "a"}, nil) && yield(kvstore.Item{}, failure) && yield(kvstore.Item{Key: "b"}, nil)
		}}, nil)
		res, err := http.ReadResponse(bufio.NewReader(begin(t, s, "GET /scan", "\r\n")), nil)
		require.NoError(t, err)
		body, err := io.ReadAll(res.Body)
		require.ErrorIs(t, err, io.ErrUnexpectedEOF)
		require.Regexp(t, want, string(body))
	}
}

func TestMetrics(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	s, err := Listen("127.0.0.1:0", db, &Options{Token: "secret", Next: http.NotFoundHandler()})
	require.NoError(t, err)
	defer s.Close()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	get := func(path, token string, status int) {
		r, err := http.NewRequest("GET", "http://"+s.Addr()+path, nil)
		require.NoError(t, err)
		r.Header.Set("Authorization", "Bearer "+token)
		answer, err := client.Do(r)
		require.NoError(t, err)
		answer.Body.Close()
		require.Equal(t, status, answer.StatusCode, path)
	}
	get("/kv/absent", "secret", 404)
	get("/kv/absent", "wrong", 401)
	get("/elsewhere", "secret", 404)
	require.NoError(t, db.Close())
	get("/kv/absent", "secret", 503)
	require.NoError(t, s.Close())
	require.Equal(t, Metrics{Requests: 3, Unauthorized: 1, Failed: 1}, s.Metrics())
}
