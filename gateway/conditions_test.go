package gateway

import (
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func etagOf(w *httptest.ResponseRecorder) string { return w.Header().Get("ETag") }

func TestPreconditions(t *testing.T) {
	for _, resolver := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		kvtest.Run(t, 1, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts = resolver }}, func(cl *kvtest.Cluster) {
			cl.Settle()
			for _, kv := range []kvstore.KV{cl.Node(0).DB(), cl.Client(nil)} {
				checkPreconditions(caller{cl.T, Handler(kv, nil)})
			}
		})
	}
}

func checkPreconditions(c caller) {
	// NOW and OLD stand for tags, and | parts header lines. The statuses are for a key with a value, and without.
	for headers, want := range map[string][2]int{
		`If-Match: NOW`:                       {204, 412},
		`If-Match: OLD`:                       {412, 412},
		`If-Match: OLD, "a,b" ,NOW`:           {204, 412},
		`If-Match: OLD|If-Match: NOW`:         {204, 412},
		`If-Match: W/NOW`:                     {412, 412},
		`If-Match: *`:                         {204, 412},
		`If-Match: "*"`:                       {412, 412},
		`If-Match: "x"`:                       {412, 412},
		`If-Match: ""`:                        {412, 412},
		`If-Match: `:                          {412, 412},
		`If-None-Match: *`:                    {412, 204},
		`If-None-Match: OLD`:                  {204, 204},
		`If-None-Match: OLD, W/NOW`:           {412, 204},
		`If-None-Match: "*"`:                  {400, 400},
		`If-None-Match: `:                     {400, 400},
		`If-Match: NOW|If-None-Match: *`:      {412, 412},
		`If-Match: *|If-None-Match: OLD`:      {204, 412},
		`If-Match: *|If-Unmodified-Since: no`: {204, 412},
	} {
		for _, method := range []string{"PUT", "DELETE"} {
			for deleted, status := range want {
				c.want(204, "DELETE /kv/k", "")
				old := etagOf(c.want(204, "PUT /kv/k", "old"))
				now := etagOf(c.want(204, "PUT /kv/k?replaces="+unquoteETag(old), "now"))
				before := 200
				if deleted == 1 {
					c.want(204, "DELETE /kv/k", "")
					before = 404
				}
				current := etagOf(c.want(before, "GET /kv/k", ""))
				w := c.want(status, method+" /kv/k", "new", strings.Split(strings.NewReplacer("NOW", now, "OLD", old).Replace(headers), "|")...)
				switch {
				case status == 412:
					require.Equal(c.t, current, etagOf(w), headers)
					require.Contains(c.t, w.Body.String(), `"outcome":"not applied","retryable":false`)
					fallthrough
				case status != 204:
					after := c.want(before, "GET /kv/k", "")
					require.NotEqual(c.t, "new", after.Body.String(), headers)
					require.Equal(c.t, current, etagOf(after), headers)
				case method == "PUT":
					require.Equal(c.t, "new", c.want(200, "GET /kv/k?level=strong", "", "If-Match: "+etagOf(w)).Body.String())
				default:
					c.want(404, "GET /kv/k", "", "If-Match: *")
				}
			}
		}
	}
	tag := etagOf(c.want(204, "PUT /kv/k?level=strong", "v"))
	c.want(412, "GET /kv/k", "", `If-Match: "x"`)
	c.want(400, "PUT /kv/k?replaces="+unquoteETag(tag), "v", "If-Match: *")
	c.want(501, "POST /counters/n", `{"add":1}`, "If-None-Match: *")
	c.want(501, "POST /batch", `{"writes":[]}`, "If-Match: *")
	c.want(400, "GET /scan?level=strong", "")
	c.want(204, "DELETE /kv/k", "", "If-Match: "+unquoteETag(tag))
}

func TestPreconditionsAndExpiry(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		c := caller{cl.T, Handler(cl.Node(0).DB(), nil)}
		expires := func() string { return c.want(200, "GET /kv/k", "").Header().Get("Value-Expires") }

		tag := etagOf(c.want(204, "PUT /kv/k?ttl=10", "v", "If-None-Match: *"))
		c.want(204, "POST /touch/k?ttl=30", "")
		end := expires()
		c.want(204, "PUT /kv/k?keep_ttl=true", "w", "If-Match: "+tag)
		tag = etagOf(c.want(204, "PUT /kv/k?keep_ttl=true", "x", "If-Match: *"))
		time.Sleep(20 * time.Second)
		require.Equal(cl.T, end, expires())
		time.Sleep(20 * time.Second)
		c.want(412, "PUT /kv/k", "y", `If-Match: "x", `+tag)
		c.want(412, "PUT /kv/k", "y", "If-Match: "+tag)
		c.want(404, "POST /touch/k?ttl=30", "")
		c.want(400, "POST /touch/k", "")
		caller{cl.T, Handler(struct{ kvstore.KV }{cl.Node(0)}, nil)}.want(501, "POST /touch/k?ttl=30", "")

		withSiblings := func() string {
			base := unquoteETag(etagOf(c.want(204, "PUT /kv/k", "base")))
			c.want(204, "PUT /kv/k?replaces="+base, "stays")
			c.want(204, "PUT /kv/k?ttl=10&replaces="+base, "goes")
			return etagOf(c.want(200, "GET /kv/k", ""))
		}
		tag = withSiblings()
		require.Contains(cl.T, tag, siblingCountSeparator)
		c.want(204, "PUT /kv/k", "merged", "If-Match: "+tag)
		tag = withSiblings()
		time.Sleep(20 * time.Second)
		c.want(412, "PUT /kv/k", "merged", "If-Match: "+tag)
	})
}

func TestOneOfManyConditionalWritesWins(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		race := func(name, value string) {
			var won atomic.Int32
			var callers sync.WaitGroup
			for i := range 12 {
				callers.Go(func() {
					w, r := httptest.NewRecorder(), httptest.NewRequest("PUT", "/kv/k", strings.NewReader(strconv.Itoa(i)))
					r.Header.Set(name, value)
					Handler(cl.Node(i%3).DB(), nil).ServeHTTP(w, r)
					if w.Code == 204 {
						won.Add(1)
					} else if w.Code != 412 {
						cl.T.Errorf("%s: %s", value, w.Body)
					}
				})
			}
			callers.Wait()
			require.EqualValues(cl.T, 1, won.Load(), value)
		}
		current := func() string { return etagOf(caller{cl.T, Handler(cl.Node(0), nil)}.want(200, "GET /kv/k", "")) }
		race("If-None-Match", "*")
		race("If-Match", current())
		race("If-Match", `"x", `+current())
	})
}
