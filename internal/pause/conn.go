package pause

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
)

// Listener wraps l so that the function Late can tell whether a connection's input waited through a process pause.
// A TLS listener must wrap the result, not l.
func (w *Watch) Listener(l net.Listener) net.Listener {
	return &pauseTrackingListener{Listener: l, watch: w}
}

type pauseTrackingListener struct {
	net.Listener
	watch *Watch
}

// Accept returns the next connection. Just after a process pause, the connection may have been waiting in the
// kernel's accept queue, so it is treated as if it had been open during the pause.
func (l *pauseTrackingListener) Accept() (net.Conn, error) {
	socket, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &pauseTrackingConn{Conn: socket, watch: l.watch}
	if now, b := l.watch.renewHeartbeatIfDue(Longest); !b.hasJustResumed(now) {
		c.checkedPauses.Store(b.pauses)
	}
	return c, nil
}

type pauseTrackingConn struct {
	net.Conn
	watch *Watch
	// checkedPauses is the number of process pauses that this connection has accounted for. If the process has
	// paused since, the next input may have been delayed by that pause.
	checkedPauses atomic.Uint64
	// late is set once data on this connection may have been delayed by a pause of the process. It is never
	// cleared.
	late atomic.Bool
}

// Read reads from the socket. If the first input after a process pause is available within quietPeriod, it may have
// arrived during the pause. From then on, the function Late returns true for this connection.
func (c *pauseTrackingConn) Read(p []byte) (int, error) {
	began := c.watch.now()
	n, err := c.Conn.Read(p)
	now, b := c.watch.renewHeartbeatIfDue(Longest)
	if n > 0 && c.checkedPauses.Load() != b.pauses {
		waited := min(now.Sub(began), now.Sub(b.resumed))
		if waited < quietPeriod {
			c.late.Store(true)
		}
		c.checkedPauses.Store(b.pauses)
	}
	return n, err
}

// CloseWrite shuts down the writing side of the socket. Servers use it to end a connection without a TCP reset.
func (c *pauseTrackingConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// NetConn returns the underlying connection.
func (c *pauseTrackingConn) NetConn() net.Conn { return c.Conn }

// Late reports whether input from c may have waited through a process pause, in the socket or in the server's
// buffers. A server calls it just before executing a write, and responds with ErrLate if it returns true.
//
// There is no way to tell where the delayed input ends, so a connection stays late. The server closes it after
// answering the requests it has read, and the client reconnects.
//
// c should come from Watch.Listener, or be a TLS connection on top of one. Late returns false for any other
// connection.
func Late(c net.Conn) (waitedThroughPause bool) {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	watched, ok := c.(*pauseTrackingConn)
	if !ok {
		return false
	}
	_, b := watched.watch.renewHeartbeatIfDue(Longest)
	// The order of the loads matters. Read sets watched.late before it updates checkedPauses, so loading them in
	// the reverse order cannot miss a pause that a concurrent Read is recording.
	return watched.checkedPauses.Load() != b.pauses || watched.late.Load()
}
