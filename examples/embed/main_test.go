package main

import (
	"context"
	"errors"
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

// Two runs in the same directory, each ended by its context: the second has the
// data of the first.
func TestRun(t *testing.T) {
	t.Setenv("KVSTORE_DIR", t.TempDir())
	during := func(do func(url string)) {
		url, stop := start(t, kvstore.Options{})
		require.Eventually(t, func() bool {
			res, err := http.Get(url + "/readyz")
			return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK
		}, time.Minute, time.Millisecond)
		do(url + "/kv/greeting")
		require.NoError(t, stop())
	}
	during(func(url string) {
		req, err := http.NewRequest("PUT", url, strings.NewReader("hello"))
		require.NoError(t, err)
		res, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
		require.Equal(t, http.StatusNoContent, res.StatusCode)
	})
	during(func(url string) {
		res, err := http.Get(url)
		require.NoError(t, err)
		body, err := io.ReadAll(res.Body)
		require.NoError(t, errors.Join(err, res.Body.Close()))
		require.Equal(t, "hello", string(body))
	})
}

// A node whose seed is not up yet says so at once, instead of letting clients wait.
func TestNotReady(t *testing.T) {
	t.Setenv("KVSTORE_DIR", t.TempDir())
	seed, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and never says anything
	require.NoError(t, err)
	defer seed.Close()
	url, stop := start(t, kvstore.Options{Listen: "127.0.0.1:0", Seeds: []string{seed.Addr().String()}, MemoryBytes: 4 << 20})
	res, err := http.Get(url + "/kv/k")
	require.NoError(t, err)
	require.NoError(t, res.Body.Close())
	require.Equal(t, http.StatusServiceUnavailable, res.StatusCode)
	require.Equal(t, "1", res.Header.Get("Retry-After"))
	require.NoError(t, stop())
}

// A directory that is in use is refused with an error that tells so.
func TestRunLocked(t *testing.T) {
	dir := t.TempDir()
	db, err := kvstore.Open(dir, nil)
	require.NoError(t, err)
	defer db.Close()
	t.Setenv("KVSTORE_DIR", dir)
	require.ErrorIs(t, service.Run(t.Context(), &service.Options{Addr: "127.0.0.1:0"}, setup), kvstore.ErrLocked)
}
