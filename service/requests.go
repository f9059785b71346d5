package service

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"

	"example.com/kvstore/internal/web"
)

// A requestSet holds the requests whose handlers are running. Unlike an http.Server, it also knows those that have
// hijacked their connection, such as WebSockets.
type requestSet struct {
	// emptied has room for one signal, which is sent when the last handler returns. It is never closed.
	emptied chan struct{}
	mu      struct {
		sync.Mutex
		running map[*http.Request]struct{}
	}
}

func newRequestSet() *requestSet {
	s := &requestSet{emptied: make(chan struct{}, 1)}
	s.mu.running = map[*http.Request]struct{}{}
	return s
}

func (s *requestSet) add(r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.running[r] = struct{}{}
}

func (s *requestSet) remove(r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.running, r)
	if len(s.mu.running) == 0 {
		select {
		case s.emptied <- struct{}{}:
		default:
		}
	}
}

func (s *requestSet) list() []*http.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.mu.running))
}

// wait waits until no handler is running, or ctx ends.
func (s *requestSet) wait(ctx context.Context) error {
	for len(s.list()) > 0 {
		select {
		case <-s.emptied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// abortConns closes the connections of the running requests.
func (s *requestSet) abortConns() {
	for _, r := range s.list() {
		if c := web.ConnOf(r); c != nil {
			web.AbortConn(c)
		}
	}
}
