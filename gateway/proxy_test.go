package gateway

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// newCleaningProxy returns a proxy that decodes a path, merges its slashes and resolves its dots, as nginx does.
func newCleaningProxy(t *testing.T, backend http.Handler) *httptest.Server {
	server := httptest.NewServer(backend)
	t.Cleanup(server.Close)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Transport: server.Client().Transport, Rewrite: func(r *httputil.ProxyRequest) {
		clean := path.Clean(r.In.URL.Path)
		if strings.HasSuffix(r.In.URL.Path, "/") && clean != "/" {
			clean += "/"
		}
		r.Out.URL = &url.URL{Scheme: "http", Host: server.Listener.Addr().String(), Path: clean, RawQuery: r.In.URL.RawQuery}
	}})
	t.Cleanup(proxy.Close)
	return proxy
}

func TestKeysInTheQuerySurviveAProxyThatCleansPaths(t *testing.T) {
	db := open(t, nil)
	proxy := newCleaningProxy(t, Handler(db, nil))
	send := func(method, target, body string) string {
		t.Helper()
		for {
			request, err := http.NewRequest(method, proxy.URL+target, strings.NewReader(body))
			require.NoError(t, err)
			response, err := proxy.Client().Do(request)
			require.NoError(t, err)
			answer, err := io.ReadAll(response.Body)
			response.Body.Close()
			require.NoError(t, err)
			// On a busy machine the handler may take a delay for a suspended process, and ask for a retry.
			if response.StatusCode != http.StatusServiceUnavailable {
				require.Less(t, response.StatusCode, 300, "%s %s: %s", method, target, answer)
				return string(answer)
			}
		}
	}
	for _, escaped := range []string{"a//b", "a%2F%2Fb", "a/./b", "a/x/%2E%2E/b"} {
		send("PUT", "/kv/"+escaped, escaped)
		require.Equal(t, escaped, send("GET", "/kv/a/b", ""), "in the path, it is a different key")
	}
	for _, key := range []string{"a//b", "https://host/a+b?c&d;e", "//", "/a", "a/./b", "a/../b", ".", "..", "../a", "a/.."} {
		query := "?key=" + url.QueryEscape(key)
		send("PUT", "/kv/"+query, key)
		send("POST", "/touch/"+query+"&ttl=1h", "")
		item, err := db.Get(t.Context(), key)
		require.NoError(t, err)
		require.Equal(t, key, string(item.Value))
		require.NotZero(t, item.Expires)
		require.Equal(t, key, send("GET", "/kv/"+query, ""))
		send("DELETE", "/kv/"+query, "")

		send("POST", "/counters/"+query, `{"add":5}`)
		require.JSONEq(t, `{"value":5}`, send("GET", "/counters/"+query, ""))
		send("DELETE", "/kv/"+query, "")

		send("POST", "/sets/"+query, `{"add":["red"]}`)
		require.JSONEq(t, `{"elements":["red"]}`, send("GET", "/sets/"+query, ""))
	}
}
