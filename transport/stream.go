package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Stream is a Transport over byte streams, such as TCP, Unix sockets or a faulty in-memory stream for tests.
// PROTOCOL.md specifies its frames and handshake.
type Stream struct {
	// Listen opens a listener on addr. It may be nil if all endpoints only dial.
	Listen func(addr string) (net.Listener, error)
	// Dial connects to addr. It must return when ctx is done.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Lookup resolves addr to the addresses to dial. The first one that answers is used. If Lookup is nil,
	// addresses are passed to Dial unchanged.
	Lookup func(ctx context.Context, addr string) ([]string, error)
}

// Open opens an endpoint.
func (s Stream) Open(cfg Config) (Endpoint, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	e := &streamEndpoint{
		stream:   s,
		cfg:      cfg,
		addr:     cfg.Advertise,
		security: newTLSSettings(&cfg),
		budget:   newMemoryBudget(cfg.Limits.largeMessageBudget()),
	}
	e.mu.open = make(map[*streamConn]bool)
	e.mu.perHost = make(map[string]int)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	if cfg.Listen != "" {
		ln, err := s.Listen(cfg.Listen)
		if err != nil {
			return nil, fmt.Errorf("transport: listen on %s: %w", cfg.Listen, err)
		}
		e.ln = ln
		if e.addr == "" {
			e.addr = e.security.advertisedAddr(cfg.Listen, ln.Addr())
		}
		e.addr = resolveZeroPort(e.addr, ln.Addr())
		e.goroutines.Go(e.acceptLoop)
	}
	return e, nil
}

// streamEndpoint owns the listener and the connections of a node.
type streamEndpoint struct {
	stream     Stream
	cfg        Config
	security   *tlsSettings // nil without TLS
	ln         net.Listener // nil if the endpoint only dials
	addr       string
	ctx        context.Context // done when the endpoint is closed
	cancel     context.CancelFunc
	budget     *memoryBudget
	count      trafficCounters
	coalescer  writeCoalescer
	goroutines sync.WaitGroup
	// queuedForClients is how many bytes of the clients' shared memory limit are taken up by queued replies.
	queuedForClients atomic.Int64

	mu struct {
		sync.Mutex
		closed bool
		// open holds all dialed connections, and the accepted connections that have finished their handshake. The
		// value is true for an accepted connection.
		open     map[*streamConn]bool
		accepted int
		clients  int            // number of accepted connections from clients
		perHost  map[string]int // number of accepted connections by host
		// handshaking lists the inbound connections that are not authenticated yet, oldest first.
		handshaking []*streamConn
	}
}

func (e *streamEndpoint) Addr() string { return e.addr }

func (e *streamEndpoint) Dial(addr string, h Handler) Conn {
	c := newStreamConn(e, h)
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mu.closed {
		c.closeWithError(ErrShutdown)
		// The goroutine is not added to e.goroutines, because nothing waits for that group once the endpoint is
		// closed.
		go h.Closed(c, wrapErrDown(ErrShutdown))
		return c
	}
	e.mu.open[c] = false
	e.goroutines.Go(func() {
		nc, err := c.connect(addr)
		if err == nil {
			err = c.serve(nc, false)
		}
		c.closeAndNotify(err)
		e.unregisterConn(c)
	})
	return c
}

// acceptLoop accepts connections until the listener is closed. After other errors, such as too many open files, it
// retries with backoff.
func (e *streamEndpoint) acceptLoop() {
	const minWait, maxWait = 5 * time.Millisecond, time.Second
	wait := minWait
	for {
		nc, err := e.ln.Accept()
		switch {
		case err == nil:
			wait = minWait
			e.startHandshake(nc)
		case e.ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return
		default:
			select {
			case <-time.After(wait):
				wait = min(2*wait, maxWait)
			case <-e.ctx.Done():
				return
			}
		}
	}
}

var (
	errTooManyHandshakes = errors.New("transport: too many connections are waiting for their handshake")
	errTooManyConns      = errors.New("transport: too many connections")
)

// startHandshake starts serving a new inbound connection. If too many handshakes are in progress, it closes the
// oldest one. A legitimate node finishes its handshake long before the queue can fill up.
func (e *streamEndpoint) startHandshake(nc net.Conn) {
	c := newStreamConn(e, nil)
	c.host = hostOf(nc.RemoteAddr().String())
	c.mu.nc = nc
	e.mu.Lock()
	if e.mu.closed || !e.canAcceptLocked(c.host) {
		e.mu.Unlock()
		e.count.refused.Add(1)
		c.closeWithError(errTooManyConns)
		return
	}
	var oldest *streamConn
	if len(e.mu.handshaking) >= e.cfg.Limits.maxHandshakes() {
		oldest = e.mu.handshaking[0]
		e.mu.handshaking = slices.Delete(e.mu.handshaking, 0, 1)
	}
	e.mu.handshaking = append(e.mu.handshaking, c)
	e.goroutines.Go(func() { e.serveAccepted(c, nc) })
	e.mu.Unlock()
	if oldest != nil {
		oldest.closeWithError(errTooManyHandshakes)
	}
}

// serveAccepted runs the handshake of an inbound connection, and then serves it until it ends.
func (e *streamEndpoint) serveAccepted(c *streamConn, nc net.Conn) {
	sc, err := c.runAcceptorHandshake(nc)
	if err == nil {
		err = e.registerAccepted(c)
	}
	if err != nil {
		e.count.refused.Add(1)
		if e.cfg.Refused != nil {
			e.cfg.Refused(nc.RemoteAddr().String(), err)
		}
		lingerBeforeClose(nc)
		c.closeWithError(err)
		e.unregisterConn(c)
		return
	}
	limits := e.cfg.Limits
	if c.Remote().Role == RoleNode {
		limits.QueueBytes = limits.replyQueueBytes()
		c.out.applyLimits(&limits, nil)
	} else {
		limits.QueueBytes = min(limits.queueBytes(), clientQueueBytes)
		c.out.applyLimits(&limits, &e.queuedForClients)
	}
	c.h = e.cfg.Accept()
	c.closeAndNotify(c.serve(sc, true))
	e.unregisterConn(c)
}

// runAcceptorHandshake runs the handshake of an inbound connection. A TLS error is wrapped in a nonNodeDialerError if the
// dialer appears to be a client or a health check.
func (c *streamConn) runAcceptorHandshake(nc net.Conn) (net.Conn, error) {
	who := &sniffingConn{Conn: nc}
	sc, err := c.runHandshake(who, "")
	if errors.Is(err, ErrTLS) && !who.startsWithNodeHello() {
		return nil, nonNodeDialerError{err}
	}
	who.handshakeDone = true
	who.prefix = nil
	if sc == who {
		// The handshake added no TLS layer, so drop the sniffing wrapper and use the socket directly.
		return nc, nil
	}
	return sc, err
}

// registerAccepted records a connection as open after its handshake. It fails if a connection limit has been
// reached.
func (e *streamEndpoint) registerAccepted(c *streamConn) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case e.mu.closed:
		return ErrShutdown
	case c.ctx.Err() != nil:
		return c.closeReason()
	case !e.canAcceptLocked(c.host):
		return errTooManyConns
	}
	e.removeHandshakingLocked(c)
	e.mu.open[c] = true
	e.mu.accepted++
	if c.Remote().Role != RoleNode {
		e.mu.clients++
	}
	e.mu.perHost[c.host]++
	return nil
}

func (e *streamEndpoint) canAcceptLocked(host string) bool {
	return e.mu.accepted < e.cfg.Limits.maxInboundConns() && e.mu.perHost[host] < e.cfg.Limits.maxInboundConnsPerHost()
}

func (e *streamEndpoint) removeHandshakingLocked(c *streamConn) {
	if i := slices.Index(e.mu.handshaking, c); i >= 0 {
		e.mu.handshaking = slices.Delete(e.mu.handshaking, i, i+1)
	}
}

// unregisterConn unregisters a closed connection.
func (e *streamEndpoint) unregisterConn(c *streamConn) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.removeHandshakingLocked(c)
	if e.mu.open[c] {
		e.mu.accepted--
		if c.Remote().Role != RoleNode {
			e.mu.clients--
		}
		e.mu.perHost[c.host]--
		if e.mu.perHost[c.host] == 0 {
			delete(e.mu.perHost, c.host)
		}
	}
	delete(e.mu.open, c)
}

func (e *streamEndpoint) Close() error {
	e.mu.Lock()
	first := !e.mu.closed
	e.mu.closed = true
	conns := slices.Clone(e.mu.handshaking)
	for c := range e.mu.open {
		conns = append(conns, c)
	}
	e.mu.Unlock()
	e.cancel()
	var err error
	if first && e.ln != nil {
		err = closeListener(e.ln)
	}
	for _, c := range conns {
		c.closeWithError(ErrShutdown)
	}
	e.goroutines.Wait()
	return err
}

// Metrics returns the endpoint's I/O counters. Mux.Metrics includes them in its result.
func (e *streamEndpoint) Metrics() Metrics {
	e.mu.Lock()
	open := len(e.mu.open)
	e.mu.Unlock()
	t := &e.count
	return Metrics{Open: open, Writes: t.writes.Load(), Reads: t.reads.Load(), Refused: t.refused.Load(),
		FramesOut: t.framesOut.Load(), FramesIn: t.framesIn.Load(), BytesOut: t.bytesOut.Load(), BytesIn: t.bytesIn.Load()}
}

// lingerTime is how long a refused connection stays open, so that the peer can read the reason.
const lingerTime = 500 * time.Millisecond

// lingerBeforeClose discards input until the peer disconnects or lingerTime has passed. Closing a TCP connection
// with unread input resets it, which could destroy the data that was sent last.
func lingerBeforeClose(nc net.Conn) {
	half, ok := nc.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil || nc.SetReadDeadline(time.Now().Add(lingerTime)) != nil {
		return
	}
	_, _ = io.Copy(io.Discard, io.LimitReader(nc, 64<<10))
}

// closeListener closes ln and frees its address immediately. It shuts the socket down first, because a concurrently
// forked child process keeps a copy of the socket open until it calls exec. On macOS the shutdown has no effect,
// and the address stays in use until that exec.
func closeListener(ln net.Listener) error {
	if s, ok := ln.(syscall.Conn); ok {
		if raw, err := s.SyscallConn(); err == nil {
			// Not every system supports shutting down a listener.
			_ = raw.Control(stopListening)
		}
	}
	return ln.Close()
}
