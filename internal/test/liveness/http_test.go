//go:build system || invariants

package liveness

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/gateway"
)

func TestSimLivenessOverHTTP(t *testing.T) {
	for _, name := range []string{"disk over quota", "hung disk"} {
		Cell{Fault: FaultNamed(name), Scope: OneNode, Lasts: 30 * time.Second, Serve: serveHTTP}.Run(t)
	}
}

func serveHTTP(db *kvstore.DB) (calls []Call, stop func()) {
	h := httpCaller{gateway.Handler(db, nil)}
	calls = []Call{
		{"GET", h.get},
		{"PUT", h.put},
		{"conditional PUT", h.putIfAbsent},
		{"DELETE", h.delete},
		{"touch", h.touch},
		{"counter", h.count},
		{"set", h.addToSet},
	}
	return calls, func() {}
}

// An httpCaller makes the calls of the HTTP gateway.
type httpCaller struct{ handler http.Handler }

func newRequest(ctx context.Context, method, path string, body []byte) *http.Request {
	return httptest.NewRequestWithContext(ctx, method, "http://localhost"+path, bytes.NewReader(body))
}

// send returns the body of a successful response.
func (h httpCaller) send(r *http.Request) ([]byte, error) {
	response := httptest.NewRecorder()
	h.handler.ServeHTTP(response, r)
	if response.Code >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("status %d: %s", response.Code, response.Body)
	}
	return response.Body.Bytes(), nil
}

func (h httpCaller) write(ctx context.Context, method, path string, body []byte) error {
	_, err := h.send(newRequest(ctx, method, path, body))
	return err
}

func (h httpCaller) get(ctx context.Context, l *Ledger) error {
	return l.Read(func(key string) ([]byte, error) { return h.send(newRequest(ctx, "GET", "/kv/"+key, nil)) })
}

func (h httpCaller) put(ctx context.Context, l *Ledger) error {
	return l.Replace(func(key string, value []byte) error { return h.write(ctx, "PUT", "/kv/"+key, value) })
}

func (h httpCaller) putIfAbsent(ctx context.Context, l *Ledger) error {
	return l.Create(func(key string, value []byte) error {
		r := newRequest(ctx, "PUT", "/kv/"+key, value)
		r.Header.Set("If-None-Match", "*")
		_, err := h.send(r)
		return err
	})
}

func (h httpCaller) delete(ctx context.Context, l *Ledger) error {
	return l.Delete(func(key string) error { return h.write(ctx, "DELETE", "/kv/"+key, nil) })
}

func (h httpCaller) touch(ctx context.Context, l *Ledger) error {
	return l.Use(func(key, _ string) error { return h.write(ctx, "POST", "/touch/"+key+"?ttl=24h", nil) })
}

func (h httpCaller) count(ctx context.Context, l *Ledger) error {
	return l.Count(func(key string) error { return h.write(ctx, "POST", "/counters/"+key, []byte(`{"add": 1}`)) })
}

func (h httpCaller) addToSet(ctx context.Context, l *Ledger) error {
	return l.Add(func(key, element string) error {
		return h.write(ctx, "POST", "/sets/"+key, fmt.Appendf(nil, `{"add": [%q]}`, element))
	})
}
