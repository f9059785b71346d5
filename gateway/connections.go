package gateway

import (
	linked "container/list"
	"maps"
	"net"
	"slices"
	"sync"
)

// connections keeps a Server's connections within a limit. Only one that serves a request with
// credentials is sure of its place, so that neither strangers nor idle clients lock callers out.
type connections struct {
	limit int
	mu    struct {
		sync.Mutex
		// open has each connection's place in spare, or nil while it is in use.
		open map[net.Conn]*linked.Element
		// spare are those that may give way, in the order in which they came or were last in use.
		spare linked.List
	}
}

// probeShare: one place in so many is never in use, so that a probe finds one.
const probeShare = 16

// connKey is the key of a request's net.Conn in its context.
type connKey struct{}

func newConnections(limit int) *connections {
	cs := &connections{limit: limit}
	cs.mu.open = map[net.Conn]*linked.Element{}
	return cs
}

// add gives the connection that is one too many now, if any. It is c if all others are in use.
func (cs *connections) add(c net.Conn) (excess net.Conn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.mu.open[c] = cs.mu.spare.PushBack(c)
	if len(cs.mu.open) > cs.limit {
		excess = cs.mu.spare.Remove(cs.mu.spare.Front()).(net.Conn)
		delete(cs.mu.open, excess)
	}
	return excess
}

// use keeps c from giving way, until release. It fails if c has given way already, or if the places
// that are left are those for probes.
func (cs *connections) use(c net.Conn) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	place, open := cs.mu.open[c]
	if place == nil {
		return open
	}
	if inUse := len(cs.mu.open) - cs.mu.spare.Len(); inUse >= cs.limit-cs.limit/probeShare {
		return false
	}
	cs.mu.spare.Remove(place)
	cs.mu.open[c] = nil
	return true
}

// release follows every request. One without credentials has not earned c a later place.
func (cs *connections) release(c net.Conn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if place, open := cs.mu.open[c]; open && place == nil {
		cs.mu.open[c] = cs.mu.spare.PushBack(c)
	}
}

func (cs *connections) remove(c net.Conn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if place := cs.mu.open[c]; place != nil {
		cs.mu.spare.Remove(place)
	}
	delete(cs.mu.open, c)
}

// cutAll cuts every connection.
func (cs *connections) cutAll() {
	cs.mu.Lock()
	all := slices.Collect(maps.Keys(cs.mu.open))
	cs.mu.Unlock()
	for _, c := range all {
		cut(c)
	}
}

// cut closes c without the farewell of TLS, which waits for a caller that does not read, and would
// make a part of an answer look whole.
func cut(c net.Conn) {
	_ = socketOf(c).Close() // the server notices, and reports StateClosed
}

// resetAtClose says whether the caller is to see an error when c is closed, also by the end of
// the process.
func resetAtClose(c net.Conn, reset bool) {
	linger := -1
	if reset {
		linger = 0
	}
	if tcp, ok := socketOf(c).(*net.TCPConn); ok {
		_ = tcp.SetLinger(linger) // it fails if c is closed
	}
}

// socketOf gives what is below TLS and other wrappers.
func socketOf(c net.Conn) net.Conn {
	for {
		wrapper, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return c
		}
		c = wrapper.NetConn()
	}
}
