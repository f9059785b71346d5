package gateway

import (
	linked "container/list"
	"crypto/tls"
	"net"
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
	if cs.mu.open[c] = cs.mu.spare.PushBack(c); len(cs.mu.open) > cs.limit {
		excess = cs.mu.spare.Remove(cs.mu.spare.Front()).(net.Conn)
		delete(cs.mu.open, excess)
	}
	return excess
}

// use keeps c from giving way, until release.
func (cs *connections) use(c net.Conn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if place := cs.mu.open[c]; place != nil {
		cs.mu.spare.Remove(place)
		cs.mu.open[c] = nil
	}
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

// cut closes c without the farewell of TLS, which waits for a caller that does not read.
func cut(c net.Conn) {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	_ = c.Close() // the server notices, and reports StateClosed
}
