//go:build system || invariants

package defaults

import (
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"example.com/kvstore"
	_ "example.com/kvstore/contrib/resp" // It sets hook.Serve.
	"example.com/kvstore/contrib/resp/internal/hook"
	"example.com/kvstore/gateway"
	"example.com/kvstore/kvtest"
)

// A host is one process of a node, with real HTTP and Redis servers in front of it.
type host struct {
	name        string
	db          *kvstore.DB
	http, redis *listener
	servers     []io.Closer
	// crashed is the time at which the host lost power. Its goroutines may still answer afterwards, but a real
	// client would not receive those answers.
	crashed time.Duration
}

func newHost(n *kvtest.Node) *host {
	h := &host{name: n.ID(), db: n.DB(), http: newListener(), redis: newListener(), crashed: forever}
	web := &http.Server{Handler: gateway.Handler(h.db, nil)}
	go web.Serve(h.http) // It returns when the server is closed.
	h.servers = []io.Closer{web, hook.Serve(h.redis, h.db)}
	return h
}

// close ends the servers, and waits for them.
func (h *host) close() {
	for _, s := range h.servers {
		_ = s.Close() // Only a listener's Close could fail.
	}
}

// A listener accepts connections in memory.
type listener struct {
	dialled chan net.Conn // unbuffered, and never closed
	closed  chan struct{}
	closing sync.Once
}

func newListener() *listener {
	return &listener{dialled: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *listener) dial() (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case l.dialled <- far:
		return near, nil
	case <-l.closed:
		_ = near.Close()
		return near, net.ErrClosed
	}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.dialled:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *listener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return nil
}
