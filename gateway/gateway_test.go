package gateway

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/report"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func open(t testing.TB, o *kvstore.Options) *kvstore.DB {
	db, err := kvstore.Open("", o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// A caller sends requests straight to a handler.
type caller struct {
	t testing.TB
	h http.Handler
}

// want sends a request such as "GET /kv/a", and checks the status.
func (c caller) want(status int, request, body string, headers ...string) *httptest.ResponseRecorder {
	c.t.Helper()
	method, target, _ := strings.Cut(request, " ")
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, strings.NewReader(body))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Add(name, value)
	}
	c.h.ServeHTTP(w, r)
	require.Equal(c.t, status, w.Code, "%.80s %.80s: %.300s", request, body, w.Body)
	return w
}

func (c caller) get(target string) string {
	c.t.Helper()
	return c.want(200, "GET "+target, "").Body.String()
}

func (c caller) items(status int, request, body string) (all []jsonItem) {
	c.t.Helper()
	for line := range strings.Lines(c.want(status, request, body).Body.String()) {
		var it jsonItem
		require.NoError(c.t, json.Unmarshal([]byte(line), &it))
		all = append(all, it)
	}
	return all
}

func FuzzKeysAreBytes(f *testing.F) {
	for _, key := range []string{"a//b", "/", "a/", "..", "a/../b", "%2F", "a+b c?d#e&f;", "\xff\x00", "\r\n", "<script>", "ключ😀\uFFFD", `\ud800`} {
		f.Add(key)
	}
	db := open(f, nil)
	f.Fuzz(func(t *testing.T, key string) {
		if key == "" || len(key) > 1000 {
			return
		}
		c, path := caller{t, Handler(db, nil)}, url.PathEscape(key)
		c.want(204, "PUT /kv/"+strings.ReplaceAll(path, "%2F", "/"), key)
		_, err := db.Get(t.Context(), key)
		require.NoError(t, err)
		require.Equal(t, key, c.get("/kv/"+path))
		require.Equal(t, key, c.get("/kv/?key="+url.QueryEscape(key)))

		quoted, _ := json.Marshal(report.Text(key))
		got := c.items(200, "POST /batch/get", fmt.Sprintf(`{"keys":[%s]}`, quoted))
		require.Equal(t, key+key, string(got[0].Key+*got[0].Value))
		require.Equal(t, got, c.items(200, "GET /scan?prefix="+url.QueryEscape(key), ""))
		c.want(204, "POST /batch", fmt.Sprintf(`{"writes":[{"key":%s,"delete":true}]}`, quoted))
		c.want(204, "POST /sets/"+path, fmt.Sprintf(`{"add":[%s]}`, quoted))
		require.JSONEq(t, fmt.Sprintf(`{"elements":[%s]}`, quoted), c.get("/sets/"+path))
		c.want(204, "DELETE /kv/"+path, "")
	})
}

func FuzzRequests(f *testing.F) {
	f.Add("level=local_quorum", `{"writes":[{"key":"\ud83d\ude00\\u","value":{"base64":""},"ttl":1.5}]}`)
	f.Add("", `{"keys":["\ud83d\n"]}`)
	f.Add("ttl=1h&replaces=AA&%", `{"add":null}`)
	h := Handler(open(f, nil), nil)
	f.Fuzz(func(t *testing.T, query, body string) {
		for _, route := range routes {
			for method := range route.methods {
				w, r := httptest.NewRecorder(), httptest.NewRequest(method, route.path, strings.NewReader(body))
				r.URL.RawQuery = query
				h.ServeHTTP(w, r)
				require.NotEqual(t, 500, w.Code, w.Body)
			}
		}
		require.Zero(t, h.(*handler).buffered.Load())
	})
}

func TestRefusalsChangeNothing(t *testing.T) {
	db := open(t, nil)
	c := caller{t, Handler(db, nil)}
	c.want(204, "PUT /kv/k", "v")
	before := c.get("/scan")
	for _, query := range strings.Fields("tll=1 ttl= ttl=0 ttl=-1s ttl=99999999999999 ttl=1&ttl=2 level=0 level=9 level=most replaces= replaces=! key=b sloppy=true ttl=%") {
		c.want(400, "PUT /kv/k?"+query, "w")
	}
	for _, second := range []string{`null`, `{"key":"k"}`, `{"key":"k","value":1}`, `{"key":"k","value":{}}`, `{"key":"k","value":"","tll":1}`,
		`{"key":"k","value":"","delete":true}`, `{"key":"k","delete":true,"ttl":1}`, `{"key":"\ud800","value":""}`, "{\"key\":\"\xff\",\"value\":\"\"}"} {
		c.want(400, "POST /batch", `{"writes":[{"key":"a","value":""},`+second+`]}`)
	}
	for _, body := range []string{``, `{}`, `{"add":1.5}`, `{"add":9223372036854775808}`, `{"add":1}{"add":1}`} {
		c.want(400, "POST /counters/n", body)
	}
	for header, status := range map[string]int{`If-Match: "x"`: 412, "If-None-Match: *": 412, "If-Unmodified-Since: x": 501,
		"Content-Range: bytes 1-1/2": 400, "Content-Encoding: gzip": 415, "Sec-Fetch-Site: cross-site": 403} {
		c.want(status, "PUT /kv/k", "w", header)
		c.want(status, "DELETE /kv/k", "", header)
	}
	c.want(400, "PUT /kv/", "w")
	c.want(404, "PUT /kv", "w")
	c.want(405, "GET /batch", `{"writes":[{"key":"k","delete":true}]}`)
	c.want(409, "POST /counters/k", `{"add":1}`)
	c.want(413, "PUT /kv/k", strings.Repeat("w", 1<<20+1))
	c.want(414, "PUT /kv/"+strings.Repeat("k", 4097), "w")
	caller{t, Handler(struct{ kvstore.KV }{db}, nil)}.want(501, "POST /counters/n", `{"add":1}`)
	caller{t, Handler(db, &Options{Token: "secret"})}.want(401, "DELETE /kv/k", "")
	require.Equal(t, before, c.get("/scan"))
}

func TestHeaders(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	etag := c.want(204, "PUT /kv/k?ttl=3600", "<html>", "Content-Type: text/html").Header().Get("ETag")
	h := c.want(200, "HEAD /kv/k", "").Header()
	for name, want := range map[string]string{"ETag": etag, "Content-Length": "6", "Content-Type": "application/octet-stream", "X-Content-Type-Options": "nosniff"} {
		require.Equal(t, want, h.Get(name))
	}
	require.NotEmpty(t, h.Get("Value-Expires"))
	c.want(304, "GET /kv/k", "", `If-None-Match: "other", W/`+etag)
	c.want(204, "PUT /kv/k", "")
	c.want(200, "GET /kv/k", "", "If-None-Match: "+etag)
	c.want(404, "GET /kv/absent", "", "If-None-Match: *")
}

func TestSiblings(t *testing.T) {
	keep := func(_ int, o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings }
	kvtest.Run(t, 1, &kvtest.Options{Configure: keep}, func(cl *kvtest.Cluster) {
		cl.Settle()
		for key, kv := range map[string]kvstore.KV{"/kv/node": cl.Node(0), "/kv/client": cl.Client(nil)} {
			c := caller{cl.T, Handler(kv, nil)}
			c.want(204, "PUT "+key, "a")
			c.want(204, "PUT "+key, "b")
			it := c.items(300, "GET "+key, "")[0]
			require.EqualValues(cl.T, "ba", *it.Siblings[0].Value+*it.Siblings[1].Value)
			require.Equal(cl.T, "b", c.get(key+"?format=raw"))
			c.want(204, "DELETE "+key+"?replaces="+it.Siblings[0].Version.String(), "")
			require.Equal(cl.T, "a", c.get(key))
			c.want(204, "POST /counters/n", `{"add":1}`)
		}
	})
}

func TestManyKeys(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	var keys, writes []string
	for i := range kvstore.MaxBatch {
		keys, writes = append(keys, fmt.Sprintf(`"%d"`, i)), append(writes, fmt.Sprintf(`{"key":"%d","value":"%[1]d"}`, i))
	}
	c.want(204, "POST /batch", `{"writes":[`+strings.Join(writes, ",")+`]}`)
	got := c.items(200, "POST /batch/get", `{"keys":[`+strings.Join(keys, ",")+`]}`)
	for i := range keys {
		require.EqualValues(t, fmt.Sprint(i), *got[i].Value)
	}
	c.want(400, "POST /batch/get", `{"keys":["more",`+strings.Join(keys, ",")+`]}`)

	first := c.items(200, "GET /scan?limit=10", "")
	require.Len(t, first, 10)
	require.Len(t, c.items(200, "GET /scan?cursor="+string(first[9].Key), ""), len(keys)-10)

	long := strings.Repeat("k", 4097)
	w := c.want(414, "POST /batch", `{"writes":[{"key":"a","value":"1"},{"key":"`+long+`","value":""}]}`)
	require.Contains(t, w.Body.String(), `"outcome":"unknown","retryable":false,"failed":[{"index":1,`)
	require.Regexp(t, `^{"index":0,.*key_too_large.*\n{"key":"a","value":"1"`, c.want(200, "POST /batch/get", `{"keys":["`+long+`","a"]}`).Body.String())
}

func TestCluster(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		a, b := caller{cl.T, Handler(cl.Node(0), nil)}, caller{cl.T, Handler(cl.Node(1), nil)}
		a.want(204, "PUT /kv/brief?ttl=5s", "v")
		require.Equal(cl.T, "v", b.get("/kv/brief"))

		cl.SlowDisk(2, time.Second)
		h := a.want(504, "PUT /kv/k?level=all&timeout=100ms", "v").Header()
		require.Equal(cl.T, "unknown 1", h.Get("Outcome")+" "+h.Get("Retry-After"))
		h = a.want(504, "POST /counters/n?level=all&timeout=500ms", `{"add":1}`).Header()
		require.Empty(cl.T, h.Get("Retry-After"), "it could count twice")

		cl.Crash(2)
		time.Sleep(20 * time.Second) // virtual
		b.want(404, "GET /kv/brief", "")
		b.want(204, "PUT /kv/k", "w")
		h = a.want(503, "PUT /kv/k?level=all", "x").Header()
		require.Equal(cl.T, "not applied 1", h.Get("Outcome")+" "+h.Get("Retry-After"))
		a.want(503, "GET /scan?level=all", "")
		a.want(503, "POST /batch/get?level=3", `{"keys":["k"]}`)
		require.Equal(cl.T, "w", a.get("/kv/k"))
	})
}

// discard is a ResponseWriter that costs next to nothing.
type discard http.Header

func (d discard) Header() http.Header       { return http.Header(d) }
func (discard) Write(b []byte) (int, error) { return len(b), nil }
func (discard) WriteHeader(int)             {}

func BenchmarkGet(b *testing.B) {
	h, w, r := Handler(open(b, nil), nil), discard{}, httptest.NewRequest("GET", "/kv/k?level=one", nil)
	caller{b, h}.want(204, "PUT /kv/k", strings.Repeat("v", 100))
	for b.Loop() {
		h.ServeHTTP(w, r)
	}
}

func TestWrongRouteSaysWhatTheKeyHolds(t *testing.T) {
	db := open(t, nil)
	c := caller{t, Handler(db, nil)}
	c.want(204, "PUT /kv/a", "one")
	c.want(204, "POST /counters/n", `{"add":1}`)
	c.want(204, "POST /sets/%22%0A", `{"add":["x"]}`)
	require.NoError(t, db.Map("m").Counter("n").Add(t.Context(), 1))
	for key, want := range map[string]string{"a": "", "n": `counter; route="/counters/n"`, "%22%0A": `set; route="/sets/%22%0A"`, "m": "map"} {
		require.Equal(t, want, c.want(200, "GET /kv/"+key, "").Header().Get("Value-Kind"))
		kind, _, _ := strings.Cut(want, ";")
		require.Equal(t, kind, c.items(200, "GET /kv/"+key+"?format=json", "")[0].Kind)
		require.Equal(t, kind, c.items(200, "GET /scan?prefix="+key, "")[0].Kind)
	}
	for _, request := range []string{"GET /counters/a", "POST /counters/a", "GET /sets/a"} {
		require.Contains(t, c.want(409, request, `{"add":1}`).Body.String(), "has a plain value")
	}
}

func TestAdviceThatWorks(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	require.Contains(t, c.want(400, "PUT /kv/q?level=2", "v").Body.String(), "at least 2 nodes")
	require.Contains(t, c.want(404, "GET /", "").Body.String(), "/kv/?key=") // what clients make of /kv/..
}
