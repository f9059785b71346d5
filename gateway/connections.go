package gateway

import (
	linked "container/list"
	"maps"
	"net"
	"slices"
	"sync"
)

// connLimiter keeps a Server's connections within a limit. Only one that serves a request with
// credentials is sure of its place, so that neither strangers nor idle clients lock callers out.
type connLimiter struct {
	limit int
	mu    struct {
		sync.Mutex
		// open has each connection's place in spare, or nil while it is in use.
		open map[net.Conn]*linked.Element
		// evictable are those that may give way, in the order in which they came or were last in use.
		evictable linked.List
	}
}

// probeReserveDivisor: one place in so many is never in use, so that a probe finds one.
const probeReserveDivisor = 16

// connKey is the key of a request's net.Conn in its context.
type connKey struct{}

func newConnLimiter(limit int) *connLimiter {
	cs := &connLimiter{limit: limit}
	cs.mu.open = map[net.Conn]*linked.Element{}
	return cs
}

// add gives the connection that is one too many now, if any. It is c if all others are in use.
func (l *connLimiter) add(c net.Conn) (excess net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.open[c] = l.mu.evictable.PushBack(c)
	if len(l.mu.open) > l.limit {
		excess = l.mu.evictable.Remove(l.mu.evictable.Front()).(net.Conn)
		delete(l.mu.open, excess)
	}
	return excess
}

// markInUse keeps c from giving way, until release. It fails if c has given way already, or if the places
// that are left are those for probes.
func (l *connLimiter) markInUse(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	elem, open := l.mu.open[c]
	if elem == nil {
		return open
	}
	if inUse := len(l.mu.open) - l.mu.evictable.Len(); inUse >= l.limit-l.limit/probeReserveDivisor {
		return false
	}
	l.mu.evictable.Remove(elem)
	l.mu.open[c] = nil
	return true
}

// markIdle follows every request. One without credentials has not earned c a later place.
func (l *connLimiter) markIdle(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if elem, open := l.mu.open[c]; open && elem == nil {
		l.mu.open[c] = l.mu.evictable.PushBack(c)
	}
}

func (l *connLimiter) remove(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if elem := l.mu.open[c]; elem != nil {
		l.mu.evictable.Remove(elem)
	}
	delete(l.mu.open, c)
}

// abortAll cuts every connection.
func (l *connLimiter) abortAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Keys(l.mu.open))
	l.mu.Unlock()
	for _, c := range all {
		abortConn(c)
	}
}

// abortConn closes c without the farewell of TLS, which waits for a caller that does not read, and would
// make a part of an answer look whole.
func abortConn(c net.Conn) {
	_ = underlyingConn(c).Close() // the server notices, and reports StateClosed
}

// setResetOnClose says whether the caller is to see an error when c is closed, also by the end of
// the process.
func setResetOnClose(c net.Conn, reset bool) {
	linger := -1
	if reset {
		linger = 0
	}
	if tcp, ok := underlyingConn(c).(*net.TCPConn); ok {
		_ = tcp.SetLinger(linger) // it fails if c is closed
	}
}

// underlyingConn gives what is below TLS and other wrappers.
func underlyingConn(c net.Conn) net.Conn {
	for {
		wrapper, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return c
		}
		c = wrapper.NetConn()
	}
}
