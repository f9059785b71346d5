package resp

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/bridge"
)

const (
	// clientTimeout is how long a client may take to show its credentials, to go on with a command
	// that it has begun, and to take maxWriteBytes of its replies.
	clientTimeout = 10 * time.Second
	// flushBytes of replies are sent without waiting for the rest of a pipeline.
	flushBytes = 16 << 10
	// maxWriteBytes is the most that one write sends.
	maxWriteBytes = 256 << 10
	// stallAfter is how long a write blocks before the connection reads ahead.
	stallAfter = 20 * time.Millisecond
	// maxBacklogBytes bounds what is read ahead.
	maxBacklogBytes = 32 << 20
)

// A conn is one client's connection. Its fields belong to serve, which lends backlog and share to
// readAhead while it writes.
type conn struct {
	server *Server
	id     int64
	socket net.Conn
	stream net.Conn             // the socket, or TLS over it
	direct *bridge.SocketWriter // of the stream, or nil
	opened time.Time
	caller atomic.Pointer[bridge.Caller] // never nil

	in              inputBuffer
	out             []byte
	backlog         bytes.Buffer // comes after in
	share           budgetShare
	replies         replyMemory
	retryReplies    retryReplies
	timedOut        atomic.Bool   // a command of the present input has run out of time
	writeDone       atomic.Bool   // the write during which readAhead runs is over
	endingSince     time.Time     // when it was found that the connection has to end, or zero
	stallTimer      *time.Timer   // runs readAhead
	readAheadSignal chan struct{} // capacity 2: readAhead sends when it has set its deadline, and when it ends
	ended           bool          // no more commands are carried out

	pipeline
	session
}

func newConn(s *Server, socket net.Conn) *conn {
	c := &conn{server: s, id: s.accepted.Add(1), socket: socket, stream: socket, opened: time.Now(), readAheadSignal: make(chan struct{}, 2)}
	if s.opts.TLS == nil {
		c.direct = directWriter(socket)
	}
	c.caller.Store(&unauthenticatedCaller)
	c.share.closeConn = c.closeSocket
	c.stallTimer = time.AfterFunc(time.Hour, c.readAhead)
	c.stallTimer.Stop()
	return c
}

// closeSocket ends the connection from any goroutine.
func (c *conn) closeSocket() { _ = c.socket.Close() }

func (c *conn) serve() {
	defer c.closeSocket()
	defer c.server.budget.setUsage(&c.share, 0)
	if c.server.opts.TLS == nil {
		c.authenticateWithoutPassword(nil)
	} else if !c.handshake() {
		return
	}
	for !c.ended && c.read() {
		c.processInput()
	}
}

// processInput carries out the whole commands that have arrived, and sends their replies.
func (c *conn) processInput() {
	for !c.ended {
		l := &clientLimits
		if !c.isAuthenticated() {
			l = &preAuthLimits
		}
		r := newRequest(c)
		r.args, r.err = c.in.nextCommand(l, r.argsBuf[:0])
		if len(r.args) > 0 {
			c.dispatch(r)
			continue
		}
		c.drainQueue()
		switch {
		case r.err == nil:
			r.free()
			c.finishPipeline()
			return
		case r.err == errSkipping: // the client has its reply
			c.closeGracefully()
		case c.in.skipping:
			c.tx.aborted = c.tx.open
			c.finishRequests(r)
		default:
			c.finishRequests(r)
			c.closeGracefully()
		}
	}
}

// handshake reports whether the client may go on. Where certificates are the only credential it
// needs a verified one, whatever GetConfigForClient has put in the place of Options.TLS.
func (c *conn) handshake() bool {
	ctx, cancel := context.WithTimeout(c.server.ctx, clientTimeout)
	defer cancel()
	config := c.server.opts.TLS
	authorities := c.server.opts.TLS.ClientCAs
	if choose := config.GetConfigForClient; choose != nil {
		config = config.Clone()
		config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			chosen, err := choose(hello)
			if chosen != nil {
				authorities = chosen.ClientCAs
			}
			return chosen, err
		}
	}
	stream := tls.Server(c.socket, config)
	c.stream = stream
	if stream.HandshakeContext(ctx) != nil {
		return false
	}
	cert := verifiedClientCert(stream, authorities)
	if cert == nil && verifiesClientCerts(config) && !c.server.opts.hasPassword() {
		return false
	}
	c.authenticateWithoutPassword(cert)
	return true
}

// closeGracefully sends the last replies and lets the client finish writing. To close a socket with unread
// input would reset it, and the client might never see why.
func (c *conn) closeGracefully() {
	c.flush()
	c.ended = true
	if half, ok := c.stream.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		_ = c.socket.SetReadDeadline(time.Now().Add(closeWait))
		_, _ = io.Copy(io.Discard, c.socket)
	}
}

// read waits for more input, and reports whether the connection goes on.
func (c *conn) read() bool {
	size := c.in.nextCapacity()
	if c.backlog.Len() == 0 {
		c.backlog = bytes.Buffer{}
	}
	if need := c.memoryUsage() - cap(c.in.buf) + size; !c.server.budget.tryReserve(&c.share, need) {
		c.server.budget.setWaitingForClient(&c.share, false)
		if !c.waitForMemory(time.Now().Add(clientTimeout), func() bool { return c.server.budget.tryReserve(&c.share, need) }) {
			return false
		}
	}
	c.server.budget.setWaitingForClient(&c.share, true)
	c.in.prepareForRead()
	var from io.Reader = c.stream
	if c.backlog.Len() > 0 {
		from = &c.backlog
	}
	var deadline time.Time
	if !c.isAuthenticated() {
		deadline = c.opened.Add(clientTimeout)
	} else if c.in.hasPartialCommand() {
		deadline = time.Now().Add(clientTimeout)
	}
	if c.socket.SetReadDeadline(deadline) != nil && c.backlog.Len() == 0 {
		return false
	}
	// In this order, since Close sets closing and then a deadline. finishPipeline decides what follows.
	if c.server.closing.Load() && c.endingSince.IsZero() {
		return true
	}
	buf := c.in.buf
	n, err := from.Read(buf[len(buf):cap(buf)])
	c.in.buf = buf[:len(buf)+n]
	// Close's deadline may come after the connection has seen closing by itself, and must not cut a pipeline then.
	wokenByClose := os.IsTimeout(err) && c.server.closing.Load() && (c.endingSince.IsZero() || time.Now().Before(deadline))
	return n > 0 || wokenByClose
}

// pollInput moves input that arrives within the wait to the backlog. It fails if there is none.
func (c *conn) pollInput(wait time.Duration) error {
	if c.backlogFull() || !c.reserveBacklog() {
		return os.ErrDeadlineExceeded
	}
	_ = c.socket.SetReadDeadline(time.Now().Add(wait))
	return c.readBacklog()
}

// reserveBacklog reports whether there is room for another read into the backlog. The first needs
// none, so that it is always known whether the client has sent more.
func (c *conn) reserveBacklog() bool {
	return c.backlog.Len() == 0 || c.backlog.Available() >= inputBytes || c.server.budget.tryReserve(&c.share, c.memoryUsage()+c.backlog.Cap()+inputBytes)
}

func (c *conn) backlogFull() bool { return c.backlog.Len()+inputBytes > maxBacklogBytes }

func (c *conn) readBacklog() error {
	c.backlog.Grow(inputBytes)
	buf := c.backlog.AvailableBuffer()[:inputBytes]
	n, err := c.stream.Read(buf)
	c.backlog.Write(buf[:n])
	if n > 0 {
		return nil
	}
	return err
}

// flush sends the replies. No command is carried out meanwhile, so they never pile up.
func (c *conn) flush() {
	if len(c.out) == 0 {
		return
	}
	c.downgradeRetryReplies()
	c.server.budget.setUsage(&c.share, c.memoryUsage())
	c.server.budget.setWaitingForClient(&c.share, true)
	for rest := c.writeNonblocking(c.out); len(rest) > 0 && !c.ended; {
		c.writeDone.Store(false)
		c.stallTimer.Reset(stallAfter)
		n, err := c.stream.Write(rest[:min(len(rest), maxWriteBytes)])
		if !c.stallTimer.Stop() {
			<-c.readAheadSignal
			c.writeDone.Store(true)
			_ = c.socket.SetReadDeadline(time.Now())
			<-c.readAheadSignal
			_ = c.socket.SetDeadline(time.Time{})
		}
		rest = rest[n:]
		c.ended = err != nil
	}
	c.out = c.out[:0]
	if cap(c.out) > 2*flushBytes {
		c.out = nil
	}
	c.server.budget.setUsage(&c.share, c.memoryUsage())
	c.server.budget.setWaitingForClient(&c.share, false)
}

// writeNonblocking sends what the socket takes without blocking, and gives the rest. That is mostly nothing, so most
// replies need no timer.
func (c *conn) writeNonblocking(b []byte) (rest []byte) {
	if c.direct == nil || c.ended {
		return b
	}
	n, err := c.direct.TryWrite(b)
	c.ended = err != nil
	return b[n:]
}

// readAhead runs while a write is blocked. Most clients send a whole pipeline before they read the
// first reply; if the server stopped reading, each side would wait for the other.
func (c *conn) readAhead() {
	defer func() { c.readAheadSignal <- struct{}{} }()
	_ = c.socket.SetDeadline(time.Now().Add(clientTimeout))
	c.readAheadSignal <- struct{}{}
	for c.isAuthenticated() && !c.writeDone.Load() && !c.backlogFull() {
		reserved := c.reserveBacklog()
		c.server.budget.setWaitingForClient(&c.share, reserved) // without it, it may be the client that waits
		if !reserved {
			time.Sleep(budgetPollInterval)
		} else if c.readBacklog() != nil {
			return
		}
	}
}
