package transporttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"example.com/kvstore/transport"
)

// Wire is an in-memory network of byte streams that can delay, fragment, corrupt or lose bytes. It works in a
// synctest bubble. The zero value injects no faults.
type Wire struct {
	// Faults returns the faults for one direction of the n-th connection, counted from 0. If it is nil, no faults
	// are injected.
	Faults func(n int, toListener bool) StreamFaults

	mu        sync.Mutex // guards the fields below
	listeners map[string]*wireListener
	conns     []*stream
	number    int
	stalled   bool
}

// StreamFaults describes the faults to inject into one direction of a connection.
type StreamFaults struct {
	// Delay is the latency of every byte.
	Delay time.Duration
	// Piece is the maximum number of bytes that one read returns. Zero means no limit.
	Piece int
	// Cut is the number of bytes that are delivered before the connection is reset. Zero means never.
	Cut int
	// Corrupt is the position, counted from 1, of a byte that arrives with a flipped bit. Zero means none.
	Corrupt int
}

// Transport returns a transport.Stream that uses w. Addresses are arbitrary strings.
func (w *Wire) Transport() transport.Transport {
	return transport.Stream{Listen: w.Listen, Dial: w.Dial}
}

// Listen accepts connections at addr.
func (w *Wire) Listen(addr string) (net.Listener, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.listeners == nil {
		w.listeners = make(map[string]*wireListener)
	}
	if w.listeners[addr] != nil {
		return nil, fmt.Errorf("listen on %s: address in use", addr)
	}
	l := &wireListener{w: w, addr: wireAddr(addr), queue: make(chan net.Conn, 128), done: make(chan struct{})}
	w.listeners[addr] = l
	return l, nil
}

// Dial connects to addr at once, or fails.
func (w *Wire) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.listeners[addr]
	if l == nil {
		return nil, fmt.Errorf("dial %s: connection refused", addr)
	}
	var there, back StreamFaults
	if w.Faults != nil {
		there = w.Faults(w.number, true)
		back = w.Faults(w.number, false)
	}
	w.number++
	up := newStream(there)
	down := newStream(back)
	up.stalled = w.stalled
	down.stalled = w.stalled
	up.reverse = down
	down.reverse = up
	w.conns = append(w.conns, up)
	select {
	case l.queue <- &wireConn{in: up, out: down, local: l.addr, remote: "dialer"}:
	default:
		return nil, fmt.Errorf("dial %s: too many connections wait", addr)
	}
	return &wireConn{in: down, out: up, local: "dialer", remote: l.addr}, nil
}

// Break resets all connections.
func (w *Wire) Break() {
	for _, s := range w.allStreams() {
		s.resetBothDirections()
	}
}

// Stall pauses or resumes delivery on all connections. Writers block once about 64 KiB are buffered.
func (w *Wire) Stall(on bool) {
	w.mu.Lock()
	w.stalled = on
	w.mu.Unlock()
	for _, s := range w.allStreams() {
		s.setStalled(on)
		s.reverse.setStalled(on)
	}
}

func (w *Wire) allStreams() []*stream {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]*stream(nil), w.conns...)
}

type wireListener struct {
	w     *Wire
	addr  wireAddr
	queue chan net.Conn // capacity 128; never closed
	done  chan struct{} // closed by Close
	once  sync.Once
}

func (l *wireListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *wireListener) Close() error {
	l.once.Do(func() {
		l.w.mu.Lock()
		delete(l.w.listeners, string(l.addr))
		l.w.mu.Unlock()
		close(l.done)
	})
	for {
		select {
		case c := <-l.queue:
			c.Close()
		default:
			return nil
		}
	}
}

func (l *wireListener) Addr() net.Addr { return l.addr }

type wireAddr string

func (a wireAddr) Network() string { return "wire" }
func (a wireAddr) String() string  { return string(a) }

// A wireConn is one end of a connection. It reads from in and writes to out.
type wireConn struct {
	in, out       *stream
	local, remote wireAddr
}

func (c *wireConn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *wireConn) Write(b []byte) (int, error) { return c.out.write(b) }
func (c *wireConn) LocalAddr() net.Addr         { return c.local }
func (c *wireConn) RemoteAddr() net.Addr        { return c.remote }

func (c *wireConn) Close() error {
	c.SetDeadline(time.Time{})
	c.in.updateAndBroadcast(func() { c.in.readerClosed = true })
	c.out.updateAndBroadcast(func() { c.out.writerClosed = true })
	return nil
}

func (c *wireConn) SetDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readDeadline, t)
	c.out.setDeadline(&c.out.writeDeadline, t)
	return nil
}

func (c *wireConn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readDeadline, t)
	return nil
}

func (c *wireConn) SetWriteDeadline(t time.Time) error {
	c.out.setDeadline(&c.out.writeDeadline, t)
	return nil
}

// streamBuffer is how much a stream holds before its writers wait.
const streamBuffer = 64 << 10

var errReset = errors.New("connection reset")

// A stream is one direction of a connection. Blocked readers and writers wait on cond, so they hold no lock.
type stream struct {
	f       StreamFaults
	reverse *stream // the other direction

	mu            sync.Mutex // guards the fields below
	cond          *sync.Cond
	chunks        [][]byte
	arrived       int // number of chunks that are ready to be read
	bufferedBytes int // bytes in chunks
	written       int
	stalled       bool
	broken        bool
	readerClosed  bool
	writerClosed  bool
	readDeadline  deadline
	writeDeadline deadline
}

// A deadline holds a context that expires at an I/O deadline. The zero value means no deadline.
type deadline struct {
	ctx    context.Context
	cancel func()
}

func (d deadline) passed() bool { return d.ctx != nil && d.ctx.Err() != nil }

// errTimeout is the net.Error that is returned after a deadline has passed.
type errTimeout struct{}

func (errTimeout) Error() string   { return "deadline exceeded" }
func (errTimeout) Timeout() bool   { return true }
func (errTimeout) Temporary() bool { return true }

func newStream(f StreamFaults) *stream {
	s := &stream{f: f}
	s.cond = sync.NewCond(&s.mu)
	return s
}

func (s *stream) read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.readerClosed:
			return 0, net.ErrClosed
		case s.readDeadline.passed():
			return 0, errTimeout{}
		case s.arrived > 0 && !s.stalled:
			if s.f.Piece > 0 {
				b = b[:min(len(b), s.f.Piece)]
			}
			n := copy(b, s.chunks[0])
			s.chunks[0] = s.chunks[0][n:]
			if len(s.chunks[0]) == 0 {
				s.chunks = s.chunks[1:]
				s.arrived--
			}
			s.bufferedBytes -= n
			s.cond.Broadcast()
			return n, nil
		case len(s.chunks) > 0:
			// Wait for the delayed data before reporting a reset or EOF.
		case s.broken:
			return 0, errReset
		case s.writerClosed && !s.stalled:
			return 0, io.EOF
		}
		s.cond.Wait()
	}
}

func (s *stream) write(b []byte) (n int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n < len(b) {
		switch {
		case s.writerClosed:
			return n, net.ErrClosed
		case s.broken || s.readerClosed:
			return n, errReset
		case s.writeDeadline.passed():
			return n, errTimeout{}
		case s.bufferedBytes >= streamBuffer:
			s.cond.Wait()
			continue
		}
		part := append([]byte(nil), b[n:min(len(b), n+streamBuffer-s.bufferedBytes)]...)
		if at := s.f.Corrupt - 1 - s.written; at >= 0 && at < len(part) {
			part[at] ^= 0x10
		}
		cut := s.f.Cut > 0 && s.written+len(part) > s.f.Cut
		if cut {
			part = part[:s.f.Cut-s.written]
		}
		n += len(part)
		s.written += len(part)
		if len(part) > 0 {
			s.bufferedBytes += len(part)
			s.chunks = append(s.chunks, part)
			if s.f.Delay > 0 {
				time.AfterFunc(s.f.Delay, s.deliverNextChunk)
			} else {
				s.arrived++
				s.cond.Broadcast()
			}
		}
		if cut {
			s.mu.Unlock()
			s.resetBothDirections()
			s.mu.Lock()
		}
	}
	return n, nil
}

// deliverNextChunk makes one more chunk readable.
func (s *stream) deliverNextChunk() { s.updateAndBroadcast(func() { s.arrived++ }) }

func (s *stream) updateAndBroadcast(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.cond.Broadcast()
}

func (s *stream) resetBothDirections() {
	s.updateAndBroadcast(func() { s.broken = true })
	s.reverse.updateAndBroadcast(func() { s.reverse.broken = true })
}

func (s *stream) setStalled(on bool) { s.updateAndBroadcast(func() { s.stalled = on }) }

func (s *stream) setDeadline(d *deadline, t time.Time) {
	s.updateAndBroadcast(func() {
		if d.cancel != nil {
			d.cancel()
		}
		*d = deadline{}
		if t.IsZero() {
			return
		}
		ctx, cancel := context.WithDeadline(context.Background(), t)
		stop := context.AfterFunc(ctx, func() { s.updateAndBroadcast(func() {}) })
		*d = deadline{ctx, func() { stop(); cancel() }}
	})
}
