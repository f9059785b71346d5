package gateway

import (
	linked "container/list"
	"maps"
	"net"
	"slices"
	"sync"

	"example.com/kvstore/internal/web"
)

// A connLimiter limits the number of a Server's connections. At the limit, it evicts an idle or unauthenticated
// connection to admit a new one, so that such connections cannot lock other clients out.
type connLimiter struct {
	limit int
	mu    struct {
		sync.Mutex
		// open maps each connection to its element in evictable, or to nil while it is in use.
		open map[net.Conn]*linked.Element
		// evictable lists the connections that may be closed to admit new ones, least recently used first.
		evictable linked.List
	}
}

// probeReserveDivisor sets the share of the connection limit that is reserved for health probes: one sixteenth.
const probeReserveDivisor = 16

func newConnLimiter(limit int) *connLimiter {
	cs := &connLimiter{limit: limit}
	cs.mu.open = map[net.Conn]*linked.Element{}
	return cs
}

// add registers c. If that exceeds the limit, it returns the connection to close, which is c itself if all others
// are in use.
func (l *connLimiter) add(c net.Conn) (connToClose net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.open[c] = l.mu.evictable.PushBack(c)
	if len(l.mu.open) > l.limit {
		connToClose = l.mu.evictable.Remove(l.mu.evictable.Front()).(net.Conn)
		delete(l.mu.open, connToClose)
	}
	return connToClose
}

// markInUse protects c from eviction until markIdle. It returns false if c was already evicted, or if too many
// connections are in use: part of the connection limit is reserved for health probes.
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

// markIdle allows c to be evicted again after a request. A connection that was never marked in use keeps its place
// in the eviction order.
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

// abortAll closes every connection immediately.
func (l *connLimiter) abortAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Keys(l.mu.open))
	l.mu.Unlock()
	for _, c := range all {
		web.AbortConn(c)
	}
}
