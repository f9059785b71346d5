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
)

const adminToken = "the operator's secret"

func TestService(t *testing.T) {
	api, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, "", &kvstore.Options{AdminToken: adminToken}, api, 0) }()
	defer func() {
		stop()
		require.Eventually(t, func() bool { return len(ended) > 0 }, time.Minute, time.Millisecond)
		require.NoError(t, <-ended)
	}()

	send := func(user, token, method, path string) (status int, body string) {
		r, err := http.NewRequest(method, "http://"+api.Addr().String()+path, nil)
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
	api := listen()
	// The seeds never answer.
	seeds := []string{listen().Addr().String(), listen().Addr().String()}
	o := &kvstore.Options{Listen: "127.0.0.1:0", Seeds: seeds}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, "", o, api, 0) }()
	defer func() {
		stop()
		require.NoError(t, <-ended)
	}()

	for path, status := range map[string]int{"/livez": 200, "/readyz": 503} {
		response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + api.Addr().String() + path)
		require.NoError(t, err)
		response.Body.Close()
		require.Equal(t, status, response.StatusCode, path)
	}
}
