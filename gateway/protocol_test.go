package gateway

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/report"
)

// dial sends raw bytes on a new connection.
func dial(t *testing.T, addr, raw string) *net.TCPConn {
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	io.WriteString(c, raw) // the server may hang up first
	return c.(*net.TCPConn)
}

func request(line, body string) string {
	return fmt.Sprintf("%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", line, len(body), body)
}

// bothServers runs a test with Listen, and with Handler in a server of the user's.
func bothServers(t *testing.T, kv kvstore.KV, o *Options, test func(t *testing.T, addr string, h *handler)) {
	t.Run("Listen", func(t *testing.T) {
		s := serve(t, kv, o)
		test(t, s.Addr(), s.http.Handler.(*handler))
	})
	t.Run("Handler", func(t *testing.T) {
		h := Handler(kv, o)
		s := httptest.NewServer(h)
		t.Cleanup(s.Close)
		test(t, s.Listener.Addr().String(), h.(*handler))
	})
}

var everyWrite = map[string]string{
	"PUT /kv/k": "v", "DELETE /kv/gone": "", "POST /counters/n": `{"add":1}`, "POST /sets/s": `{"add":["a"]}`,
	"POST /batch": `{"writes":[{"key":"b","value":""}]}`,
}

func TestHalfClosedCallersAreAnswered(t *testing.T) {
	db := open(t, nil)
	bothServers(t, db, &Options{Next: admin.Handler(db, nil)}, func(t *testing.T, addr string, _ *handler) {
		ask := func(line, body string) int {
			c := dial(t, addr, request(line, body))
			require.NoError(t, c.CloseWrite())
			return statusOn(c)
		}
		for range 5 {
			for line, body := range everyWrite {
				require.Equal(t, 204, ask(line, body), line)
			}
			for _, path := range []string{"/kv/k", "/scan", "/counters/n", "/readyz", "/status"} {
				require.Equal(t, 200, ask("GET "+path, ""), path)
			}
		}
	})
}

// A searcher is a store whose scan tells its context, and finds nothing until it is told to.
type searcher struct {
	kvstore.KV
	began chan context.Context
	find  chan struct{}
}

func (s searcher) Scan(ctx context.Context, _ ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		s.began <- ctx
		select {
		case <-ctx.Done():
			yield(kvstore.Item{}, ctx.Err())
		case <-s.find:
			yield(kvstore.Item{Key: "found"}, nil)
		}
	}
}

func TestScanLastsAsLongAsItsCaller(t *testing.T) {
	store := searcher{began: make(chan context.Context, 1), find: make(chan struct{}, 1)}
	bothServers(t, store, nil, func(t *testing.T, addr string, _ *handler) {
		gone := dial(t, addr, request("GET /scan?prefix=rare", ""))
		began := func() context.Context {
			eventually(t, func() bool { return len(store.began) > 0 })
			return <-store.began
		}
		abandoned := began()
		waiting := dial(t, addr, request("GET /scan?prefix=rare", ""))
		began()
		require.NoError(t, waiting.CloseWrite())
		require.NoError(t, gone.Close())
		eventually(t, func() bool { return abandoned.Err() != nil })

		store.find <- struct{}{}
		res, err := http.ReadResponse(bufio.NewReader(waiting), nil)
		require.NoError(t, err)
		body, err := io.ReadAll(res.Body)
		require.NoError(t, err)
		require.Regexp(t, `^ *{"key":"found".*\n *$`, string(body))
	})
}

// TestCutScanIsNoticedInHTTP10, where the end of the connection is that of the answer.
func TestCutScanIsNoticedInHTTP10(t *testing.T) {
	effort.SkipUnderWine(t, "Wine shows the reset of a connection as its regular end, unless the reader is waiting for it")
	const scan = "GET /scan HTTP/1.0\r\n\r\n"
	for _, failure := range []error{nil, kvstore.ErrUnavailable} {
		store := scanner{items: func(yield func(kvstore.Item, error) bool) {
			_ = yield(kvstore.Item{Key: "a"}, nil) && yield(kvstore.Item{Key: "b"}, failure)
		}}
		bothServers(t, store, nil, func(t *testing.T, addr string, _ *handler) {
			body, err := io.ReadAll(dial(t, addr, scan))
			require.Equal(t, failure != nil, err != nil, "%s: %v", body, err)
		})
	}
	endless := scanner{items: func(yield func(kvstore.Item, error) bool) {
		for yield(kvstore.Item{Key: strings.Repeat("k", 1<<12)}, nil) {
		}
	}}
	certified := httptest.NewTLSServer(nil)
	defer certified.Close()
	for _, secure := range []*tls.Config{nil, certified.TLS} {
		s := serve(t, endless, &Options{TLS: secure})
		var c net.Conn = dial(t, s.Addr(), "")
		if secure != nil {
			c = tls.Client(c, &tls.Config{InsecureSkipVerify: true})
		}
		io.WriteString(c, scan)
		require.Equal(t, 200, statusOn(c))
		require.NoError(t, s.Close())
		_, err := io.Copy(io.Discard, c)
		require.Error(t, err)
	}
}

func TestRedirectsKeepTheKey(t *testing.T) {
	db, mux := open(t, nil), http.NewServeMux()
	mux.HandleFunc("/scan/", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	bothServers(t, db, &Options{Next: mux}, func(t *testing.T, addr string, _ *handler) {
		for path, key := range map[string]string{
			"//kv/a//b": "a//b", "///kv/a%2F%20b/?ttl=60": "a/ b/", "//kv/a/../b": "", "/./kv/a//b": "", "/x/../kv/a//b": "", "//kv/a/.": "",
		} {
			r, err := http.NewRequest("PUT", "http://"+addr+path, strings.NewReader("v"))
			require.NoError(t, err)
			r.Close = true
			res, err := http.DefaultClient.Do(r)
			require.NoError(t, err)
			res.Body.Close()
			require.Equal(t, key == "", res.StatusCode == 404, path)
			var written string
			for it := range db.Scan(t.Context()) {
				written += it.Key
				require.NoError(t, db.Delete(t.Context(), it.Key))
			}
			require.Equal(t, key, written)
		}
		require.Equal(t, http.StatusTeapot, statusOn(dial(t, addr, request("GET /scan/", ""))))
	})
	http.DefaultClient.CloseIdleConnections()
}

func TestHeadIsGetWithoutTheBody(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	c.want(204, "PUT /kv/k", strings.Repeat("v", 10_000))
	for path, status := range map[string]int{"/kv/k?format=json": 200, "/counters/n": 200, "/counters/k": 409, "/sets/s": 200,
		"/scan": 200, "/scan?level=9": 400, "/openapi.json": 200, "/batch": 405} {
		get, head := c.want(status, "GET "+path, ""), c.want(status, "HEAD "+path, "")
		require.Equal(t, get.Header().Get("Content-Type"), head.Header().Get("Content-Type"))
		if n := head.Header().Get("Content-Length"); n != "" {
			require.Equal(t, strconv.Itoa(get.Body.Len()), n)
		}
		require.True(t, status != 200 || head.Body.Len() == 0, path)
	}
	require.Equal(t, "GET, HEAD, POST", c.want(405, "PUT /sets/s", "").Header().Get("Allow"))
}

func TestETagChangesWhenASiblingExpires(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		c := caller{cl.T, Handler(cl.Node(0), nil)}
		etag := func() string { return c.want(200, "GET /kv/k", "").Header().Get("ETag") }
		put := "PUT /kv/k?replaces=" + strings.Trim(c.want(204, "PUT /kv/k", "none").Header().Get("ETag"), `"`)
		c.want(204, put, "regular")
		c.want(204, put+"&ttl=4", "discount")
		c.want(204, put+"&ttl=2", "gift")
		first := etag()
		for _, next := range []string{"discount", "regular"} {
			held := "If-None-Match: " + etag()
			c.want(304, "GET /kv/k", "", held)
			time.Sleep(2100 * time.Millisecond) // virtual
			require.Equal(cl.T, next, c.want(200, "GET /kv/k", "", held).Body.String())
		}
		c.want(204, "PUT /kv/k?replaces="+first, "merged")
		require.Empty(cl.T, c.items(200, "GET /kv/k?format=json", "")[0].Siblings)
	})
}

func TestNothingIsDroppedInSilence(t *testing.T) {
	db := open(t, nil)
	c := caller{t, Handler(db, nil)}
	for body, path := range map[string]string{
		`{"add":1,"add":2}`: "/counters/n", `{"add":["a"],"\u0041DD":["b"]}`: "/sets/s", `{"add":[{"base64":"","hex":"00"}]}`: "/sets/s",
		`{"writes":[{"key":"a","value":"","key":"b"}]}`: "/batch", `{"keys":[],"keys":["a"]}`: "/batch/get",
	} {
		c.want(400, "POST "+path, body)
	}
	c.want(415, "PUT /kv/k", "v", "Content-Encoding: identity", "Content-Encoding: gzip")
	chunked := "PUT /kv/k HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n"
	require.Equal(t, 411, statusOn(dial(t, serve(t, db, nil).Addr(), chunked)))
	require.Empty(t, c.get("/scan"))

	c.want(204, "POST /batch", `{"writes":[{"key":"\":{\\","value":"key"},{"key":"value","value":{"base64":""}}]}`)
	for range 2 {
		c.want(204, "POST /counters/n", `{"add":1}`, `Idempotency-Key: "a"`)
	}
	require.JSONEq(t, `{"value":1}`, c.get("/counters/n"))
}

func TestWritesThatWaitedThroughAPauseAreRefused(t *testing.T) {
	db := open(t, nil)
	bothServers(t, db, nil, func(t *testing.T, addr string, h *handler) {
		kept := map[string]net.Conn{}
		for line := range everyWrite {
			kept[line] = dial(t, addr, request("HEAD /kv/k", ""))
			require.Equal(t, 404, statusOn(kept[line]))
		}
		for line, c := range kept {
			h.pauses.Pretend()
			io.WriteString(c, request(line, everyWrite[line]))
			res, err := http.ReadResponse(bufio.NewReader(c), nil)
			require.NoError(t, err)
			require.Equal(t, "503 not applied true", fmt.Sprint(res.StatusCode, " ", res.Header.Get("Outcome"), " ", res.Close), line)
		}
		require.Empty(t, caller{t, h}.get("/scan"))
		eventually(t, func() bool { return statusOn(dial(t, addr, request("DELETE /kv/k", ""))) == 204 })
	})
}

func TestProbesGetInWhenAllIsInUse(t *testing.T) {
	db := open(t, nil)
	s := serve(t, db, &Options{MaxConnections: probeReserveDivisor, Patience: time.Hour, Next: admin.Handler(db, nil)})
	for range probeReserveDivisor - 1 {
		begin(t, s, "PUT /kv/k", "Content-Length: 1\r\n\r\n")
	}
	awaitConnections(t, s, probeReserveDivisor-1, 0)
	require.Equal(t, 503, statusOn(begin(t, s, "GET /kv/k", "\r\n")))
	require.Equal(t, 200, statusOn(begin(t, s, "GET /livez", "\r\n")))
}

func TestProbesNeedNoCertificate(t *testing.T) {
	certified, db := httptest.NewTLSServer(nil), open(t, nil)
	defer certified.Close()
	cas := certified.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	secure := &tls.Config{Certificates: certified.TLS.Certificates, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: cas}
	s := serve(t, db, &Options{TLS: secure, RequireCertificate: true, Next: admin.Handler(db, nil)})
	for path, status := range map[string]int{"/livez": 200, "/kv/k": 403} {
		res, err := certified.Client().Head("https://" + s.Addr() + path)
		require.NoError(t, err)
		require.Equal(t, status, res.StatusCode)
	}
	_, err := Listen("127.0.0.1:0", db, &Options{RequireCertificate: true})
	require.ErrorIs(t, err, kvstore.ErrInvalid)
}

func TestValuesAreEncodedInPieces(t *testing.T) {
	for _, unit := range []string{"a", "aя😀\x00\"<", "\xff\x00"} {
		value := strings.Repeat(unit, encodeChunkBytes+1)
		want, err := json.Marshal(report.Text(value))
		require.NoError(t, err)
		var got bytes.Buffer
		rest, err := writeJSONBytes(&got, nil, []byte(value))
		require.NoError(t, err)
		require.True(t, string(want) == got.String()+string(rest), "%q", unit)
	}
}
