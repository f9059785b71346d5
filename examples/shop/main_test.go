package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/service"
)

const adminToken = "the operator's secret"

// start runs the service on a free port, and returns its URL. stop ends the service, and returns the result of Run.
func start(t *testing.T, node kvstore.Options) (url string, stop func() error) {
	addr := make(chan net.Addr, 1)
	o := &service.Options{Node: node, Addr: "127.0.0.1:0", Server: func(server *http.Server) {
		base := server.BaseContext
		server.BaseContext = func(l net.Listener) context.Context {
			addr <- l.Addr()
			return base(l)
		}
	}}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	ended := make(chan error, 1)
	go func() { ended <- service.Run(ctx, o, setup) }()
	select {
	case a := <-addr:
		url = "http://" + a.String()
	case err := <-ended:
		t.Fatal(err)
	}
	return url, func() error {
		http.DefaultClient.CloseIdleConnections()
		cancel()
		return <-ended
	}
}

func TestService(t *testing.T) {
	t.Setenv("KVSTORE_DIR", t.TempDir())
	url, stop := start(t, kvstore.Options{AdminToken: adminToken})
	defer func() { require.NoError(t, stop()) }()

	send := func(user, token, method, path string) (status int, body string) {
		r, err := http.NewRequest(method, url+path, nil)
		require.NoError(t, err)
		r.SetBasicAuth(user, token)
		if token == adminToken {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		r.Close = true
		response, err := (&http.Client{Timeout: time.Minute}).Do(r)
		require.NoError(t, err)
		defer response.Body.Close()
		b, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, strings.Trim(string(b), "\"\n")
	}
	tokens := map[string]string{"operator": adminToken}
	want := func(status int, user, method, path string) string {
		t.Helper()
		got, body := send(user, tokens[user], method, path)
		require.Equal(t, status, got, body)
		return body
	}
	want(200, "", "GET", "/livez")
	require.Eventually(t, func() bool {
		status, _ := send("", "", "GET", "/readyz")
		return status == 200
	}, time.Minute, time.Millisecond)
	for _, path := range []string{"/status", "/metrics", "/console/api/state"} {
		want(401, "", "GET", path)
		want(200, "operator", "GET", path)
	}
	want(401, "ann", "GET", "/cart")
	tokens["ann"], tokens["bob"] = want(200, "", "POST", "/login/ann"), want(200, "", "POST", "/login/bob")
	want(200, "ann", "POST", "/cart/milk")
	want(200, "ann", "POST", "/cart/tea")
	want(200, "ann", "DELETE", "/cart/tea")
	require.JSONEq(t, `{"milk":1}`, want(200, "ann", "GET", "/cart"))
	want(200, "ann", "PUT", "/names/star")
	want(409, "bob", "PUT", "/names/star")
	want(200, "ann", "POST", "/logout")
	want(401, "ann", "GET", "/cart")
	want(200, "bob", "GET", "/cart")
	want(200, "", "PUT", "/flags/closed")
	require.Eventually(t, func() bool {
		status, _ := send("nobody", "", "GET", "/cart")
		return status == 503
	}, time.Minute, time.Millisecond)
}

func TestProbesAnswerBeforeTheClusterForms(t *testing.T) {
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { l.Close() })
		return l
	}
	t.Setenv("KVSTORE_DIR", t.TempDir())
	// The seeds never answer.
	seeds := []string{listen().Addr().String(), listen().Addr().String()}
	url, stop := start(t, kvstore.Options{Listen: "127.0.0.1:0", Seeds: seeds})
	defer func() { require.NoError(t, stop()) }()

	for path, status := range map[string]int{"/livez": 200, "/readyz": 503} {
		response, err := (&http.Client{Timeout: time.Minute}).Get(url + path)
		require.NoError(t, err)
		response.Body.Close()
		require.Equal(t, status, response.StatusCode, path)
	}
}
