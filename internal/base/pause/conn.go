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
	if now, b := l.watch.renewHeartbeatIfDue(Longest); !b.wasProcessRecentlyPaused(now) {
		c.checkedPauses.Store(b.pauses)
	}
	return c, nil
}

type pauseTrackingConn struct {
	net.Conn
	watch *Watch
	// checkedPauses is how many times the process had paused when this connection was last checked for delayed
	// input. If the process has paused again since, the next input may have been delayed.
	checkedPauses atomic.Uint64
	// late is set once data on this connection may have been delayed by a pause of the process. It is never
	// cleared.
	late atomic.Bool
}

// Read reads from the socket, and checks the first input after each process pause. That input may have arrived
// during the pause if Read waited less than quietPeriod for it after the process resumed. Read then marks the
// connection as late for good.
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
	// Load checkedPauses before watched.late. A concurrent call to Read stores them in the opposite order, so at
	// least one of the two loads reveals the delayed input.
	return watched.checkedPauses.Load() != b.pauses || watched.late.Load()
}
