package service

import (
	"container/list"
	"net"
	"net/http"
	"sync"

	"example.com/kvstore/internal/web"
)

// An idleConns limits the connections that wait for a request, so that they leave file descriptors for the node.
// Connections with a running request do not count, since only the program knows how many streams it needs.
type idleConns struct {
	limit int // 0 means no limit
	mu    struct {
		sync.Mutex
		byAge    list.List // of net.Conn, the oldest first
		elements map[net.Conn]*list.Element
	}
}

func newIdleConns(limit int) *idleConns {
	l := &idleConns{limit: limit}
	l.mu.elements = map[net.Conn]*list.Element{}
	return l
}

// track is an http.Server.ConnState hook. Beyond the limit, it closes the connection that has waited longest.
func (l *idleConns) track(c net.Conn, state http.ConnState) {
	if excess := l.update(c, state == http.StateNew || state == http.StateIdle); excess != nil {
		web.AbortConn(excess)
	}
}

func (l *idleConns) update(c net.Conn, isIdle bool) (excess net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e := l.mu.elements[c]; e != nil {
		l.mu.byAge.Remove(e)
		delete(l.mu.elements, c)
	}
	if !isIdle || l.limit == 0 {
		return nil
	}
	l.mu.elements[c] = l.mu.byAge.PushBack(c)
	if len(l.mu.elements) > l.limit {
		excess = l.mu.byAge.Remove(l.mu.byAge.Front()).(net.Conn)
		delete(l.mu.elements, excess)
	}
	return excess
}
