package pause

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
)

// Listener wraps l so that Late works for its connections. TLS goes on top of it.
func (w *Watch) Listener(l net.Listener) net.Listener { return &listener{Listener: l, watch: w} }

type listener struct {
	net.Listener
	watch *Watch
}

// Accept treats a connection that the system may have queued during a pause like one that was open
// before it.
func (l *listener) Accept() (net.Conn, error) {
	socket, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: socket, watch: l.watch}
	if now, b := l.watch.checkHeartbeat(Longest); !b.justResumed(now) {
		c.checkedPauses.Store(b.pauses)
	}
	return c, nil
}

type conn struct {
	net.Conn
	watch *Watch
	// checkedPauses is the number of pauses of which Read has found out whether input waited in them.
	checkedPauses atomic.Uint64
	late          atomic.Bool // it stays set
}

// Read finds out, with the first input after a pause, whether that input came after it.
func (c *conn) Read(p []byte) (int, error) {
	began := c.watch.now()
	n, err := c.Conn.Read(p)
	now, b := c.watch.checkHeartbeat(Longest)
	if n > 0 && c.checkedPauses.Load() != b.pauses {
		waited := min(now.Sub(began), now.Sub(b.resumed))
		if waited < quietPeriod {
			c.late.Store(true)
		}
		c.checkedPauses.Store(b.pauses)
	}
	return n, err
}

// CloseWrite is that of the socket. Servers use it to end a connection without a reset.
func (c *conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// NetConn is the socket.
func (c *conn) NetConn() net.Conn { return c.Conn }

// Late reports whether what was read from c may have waited through a pause, in the socket or in
// the server's buffers. A server asks just before it carries out a write, and answers ErrLate.
//
// Nobody knows where such input ends, so a connection stays late. The server closes it when it has
// answered what it has read, and the client makes a new one.
//
// c comes from a Listener, or is TLS over such a connection. Any other is never late.
func Late(c net.Conn) bool {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	watched, ok := c.(*conn)
	if !ok {
		return false
	}
	_, b := watched.watch.checkHeartbeat(Longest)
	// In this order: Read sets late before it clears the pause.
	return watched.checkedPauses.Load() != b.pauses || watched.late.Load()
}
