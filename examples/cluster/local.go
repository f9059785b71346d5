package main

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

// localTransport carries the requests between the demo's processes. It knows no proxy.
var localTransport = &http.Transport{MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute, DisableCompression: true}

// A localServer serves programs on this machine, and pages that it has served itself.
type localServer struct {
	addr    string
	http    http.Server
	serving sync.WaitGroup
}

// serveLocally serves h on loopback. Port 0 picks one.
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

// close breaks off all requests.
func (s *localServer) close() {
	_ = s.http.Close()
	s.serving.Wait()
}

// requireLocalOrigin keeps the pages of other sites from changing anything through the user's browser,
// also those of a site whose name was made to stand for 127.0.0.1.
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

// jsonHandler makes a handler of a function that takes the decoded body.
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

// writeError answers with an error.
func writeError(w http.ResponseWriter, err error) {
	status := http.StatusInternalServerError
	if kvstore.Retryable(err) {
		status = http.StatusServiceUnavailable
	}
	http.Error(w, err.Error(), status)
}

// getJSON gets a host and path, and decodes the answer if v is not nil.
func getJSON(ctx context.Context, from string, v any) error {
	body, err := doRequest(ctx, http.MethodGet, from, nil)
	if err != nil || v == nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// postJSON sends v to a host and path.
func postJSON(ctx context.Context, to string, v any) error {
	body, err := json.Marshal(v)
	if err == nil {
		_, err = doRequest(ctx, http.MethodPost, to, body)
	}
	return err
}

// doRequest makes a request, and gives the body of an answer that tells of success.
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
