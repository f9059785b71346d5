package rig

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"example.com/kvstore"
)

// localTransport carries HTTP requests between the demo's processes. It ignores proxy settings.
var localTransport = &http.Transport{MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute, DisableCompression: true}

// A localServer is an HTTP server on loopback that rejects changes requested by other web sites.
type localServer struct {
	addr    string
	http    http.Server
	serving sync.WaitGroup
}

// serveLocally serves h on loopback. If port is 0, it picks a free port.
func serveLocally(port int, h http.Handler) (*localServer, error) {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return nil, err
	}
	s := &localServer{addr: listener.Addr().String()}
	s.http.Handler = requireLocalOrigin(h)
	s.http.ReadHeaderTimeout = readyTimeout
	s.serving.Go(func() { _ = s.http.Serve(listener) })
	return s, nil
}

// close stops the server and aborts all running requests.
func (s *localServer) close() {
	_ = s.http.Close()
	s.serving.Wait()
}

// requireLocalOrigin stops other sites from making changes through the user's browser, whether by cross-site
// requests or by DNS rebinding.
func requireLocalOrigin(h http.Handler) http.Handler {
	h = http.NewCrossOriginProtection().Handler(h)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := (&url.URL{Host: r.Host}).Hostname(); name != "127.0.0.1" && name != "localhost" {
			http.Error(w, "the demo answers only as 127.0.0.1 or localhost; use the address that it printed", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// jsonHandler returns a handler that decodes the JSON request body and passes it to serve.
func jsonHandler[T any](serve func(context.Context, T) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var body T
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxValueBytes)).Decode(&body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if err := serve(r.Context(), body); err != nil {
			writeError(w, err)
		}
	}
}

// writeError responds with err, using status 503 if it is retryable and 500 otherwise.
func writeError(w http.ResponseWriter, err error) {
	status := http.StatusInternalServerError
	if kvstore.Retryable(err) {
		status = http.StatusServiceUnavailable
	}
	http.Error(w, err.Error(), status)
}

// getJSON sends a GET request to a host and path, and decodes the response into v unless v is nil.
func getJSON(ctx context.Context, from string, v any) error {
	body, err := doRequest(ctx, http.MethodGet, from, nil)
	if err != nil || v == nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// postJSON posts v as JSON to a host and path.
func postJSON(ctx context.Context, to string, v any) error {
	body, err := json.Marshal(v)
	if err == nil {
		_, err = doRequest(ctx, http.MethodPost, to, body)
	}
	return err
}

// doRequest sends an HTTP request and returns the response body. A status of 300 or above is an error.
func doRequest(ctx context.Context, method, to string, body []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://"+to, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	res, err := localTransport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err = io.ReadAll(res.Body)
	if err == nil && res.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s: %s", res.Status, bytes.TrimSpace(body))
	}
	return body, err
}
