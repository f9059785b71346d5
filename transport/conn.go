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
	"time"

	"github.com/klauspost/compress/s2"

	"example.com/kvstore/internal/base/socket"
)

// streamConn is a connection over a byte stream. One goroutine connects it and
// then reads it, and is the only one that calls the handler; another one writes.
type streamConn struct {
	e                 *streamEndpoint
	h                 Handler // nil until an accepted connection is open
	host              string  // of the dialer, on an accepted connection
	remote            atomic.Pointer[Identity]
	out               *frameWriter
	readingLargeFrame atomic.Bool     // a frame above readBufferBytes is coming in
	ctx               context.Context // done when the connection is closed
	cancel            context.CancelFunc
	// credential is the form of the secret that the dialer tries; only connect and shake use it.
	credential string

	mu struct {
		sync.Mutex
		nc  net.Conn // the stream itself, below TLS
		err error    // why the connection is closed
	}
}

func newStreamConn(e *streamEndpoint, h Handler) *streamConn {
	c := &streamConn{e: e, h: h}
	c.ctx, c.cancel = context.WithCancel(e.ctx)
	c.out = newFrameWriter(&e.cfg.Limits, &e.count, &e.coalescer, c.closeWithError)
	c.out.volume = byteCountersFor(h)
	return c
}

func (c *streamConn) Send(head, body []byte) error {
	return c.withCloseReason(c.out.send(head, body, false))
}
func (c *streamConn) Queue(head, body []byte) error {
	return c.withCloseReason(c.out.send(head, body, true))
}
func (c *streamConn) Flush() { c.out.flush() }

// withCloseReason adds why the connection is down.
func (c *streamConn) withCloseReason(err error) error {
	if err != ErrDown {
		return err
	}
	return wrapErrDown(c.closeReason())
}

func (c *streamConn) Remote() Identity {
	if id := c.remote.Load(); id != nil {
		return *id
	}
	return Identity{}
}

func (c *streamConn) Close() error {
	c.closeWithError(ErrShutdown)
	return nil
}

// closeWithError closes the connection for the given reason; the first one counts. The
// reader then ends, and tells the handler.
func (c *streamConn) closeWithError(reason error) {
	c.mu.Lock()
	if c.mu.err == nil {
		c.mu.err = reason
	}
	nc := c.mu.nc
	c.mu.Unlock()
	c.cancel()
	c.out.close()
	if nc != nil {
		nc.Close() // which ends a blocked read or write
	}
}

func (c *streamConn) closeReason() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// setNetConn puts the stream below the connection, which may have been closed while
// it was dialed.
func (c *streamConn) setNetConn(nc net.Conn) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.err != nil {
		nc.Close()
		return c.mu.err
	}
	c.mu.nc = nc
	return nil
}

// connect dials, for a connection of ours, and shakes hands.
func (c *streamConn) connect(addr string) (net.Conn, error) {
	var refusal error
	for _, variant := range secretVariants(c.e.cfg.credential()) {
		nc, err := c.dial(addr)
		if err != nil {
			return nil, err
		}
		if err := c.setNetConn(nc); err != nil {
			return nil, err
		}
		c.credential = variant
		sc, err := c.runHandshake(nc, addr)
		wrong, again := errors.AsType[secretVariantError](err)
		if !again {
			return sc, err
		}
		nc.Close()
		refusal = wrong.error
	}
	return nil, refusal
}

// runHandshake secures the fresh stream and introduces the two sides, within
// HandshakeTimeout.
func (c *streamConn) runHandshake(nc net.Conn, addr string) (net.Conn, error) {
	if err := nc.SetDeadline(now().Add(c.e.cfg.Limits.handshakeTimeout())); err != nil {
		return nil, err
	}
	dialer := addr != ""
	m := tlsHandshake{s: c.e.security}
	sc, err := m.run(c.ctx, nc, addr)
	if err != nil {
		return nil, err
	}
	cfg := c.e.handshakeConfig(c.host)
	if dialer {
		toAddr := cfg.withCredential(c.credential)
		toAddr.Identity = func() Identity { return c.e.cfg.identityFor(Identity{Addr: addr}) }
		cfg = &toAddr
	}
	id, err := handshake(sc, cfg, dialer)
	if err != nil {
		return nil, m.explainLateError(err)
	}
	if err := nc.SetDeadline(time.Time{}); err != nil {
		return nil, err
	}
	c.out.compresses.Store(cfg.Compress != nil && cfg.Compress(id))
	c.remote.Store(&id)
	return sc, nil
}

// serve runs an open connection until it ends.
func (c *streamConn) serve(nc net.Conn, accepted bool) error {
	if !c.out.start(nc) {
		return c.closeReason()
	}
	c.e.goroutines.Go(c.out.run)
	c.h.Opened(c)
	r := frameReader{c: c, nc: nc, deferReplies: accepted, buf: make([]byte, initialReadBufferBytes)}
	return r.run()
}

// closeAndNotify tells the handler that the connection is over.
func (c *streamConn) closeAndNotify(err error) {
	c.closeWithError(err)
	err = c.closeReason()
	if c.remote.Load() != nil {
		err = wrapErrClosed(err)
	} else {
		err = wrapErrDown(err)
	}
	c.h.Closed(c, err)
}

// A reader's buffer has initialReadBufferBytes bytes until that is once too little, and
// then readBufferBytes. Larger frames get one of their own, for which they wait for
// their part of Limits.LargeBytes.
const initialReadBufferBytes, readBufferBytes = 4 << 10, 64 << 10

// frameReader takes frames from the stream and hands them to the handler, a buffer
// full at a time.
type frameReader struct {
	c             *streamConn
	nc            net.Conn
	deferReplies  bool // replies wait for the end of the batch
	buf           []byte
	n             int       // bytes in buf, the beginning of a frame
	deadlineSetAt time.Time // when the read deadline was set; zero: there is none
}

func (r *frameReader) run() error {
	stream := socket.NewReader(r.nc)
	for {
		n, err := stream.Read(r.buf[r.n:])
		r.n += n
		r.c.e.count.reads.Add(1)
		r.c.e.count.bytesIn.Add(uint64(n))
		r.c.out.volume.received.Add(uint64(n))
		if r.n == len(r.buf) && r.n < readBufferBytes {
			r.buf = append(r.buf, make([]byte, readBufferBytes-r.n)...)[:readBufferBytes]
		}
		batch, size, perr := r.deliverFrames()
		switch {
		case perr != nil:
			return perr
		case errors.Is(err, io.EOF) && r.n > 0:
			return io.ErrUnexpectedEOF
		case err != nil:
			return err
		}
		if size > readBufferBytes {
			err = r.readLargeFrame(size)
		} else {
			err = r.updateReadDeadline(batch > 0)
		}
		if err != nil {
			return err
		}
		if batch > 1 {
			r.c.e.coalescer.yieldToSenders() // whom the batch woke sends before the next read
		}
		if n > readBufferBytes/2 {
			// The buffer was over half full, so the next read will probably not block.
			// Yield, or one busy connection starves the other goroutines.
			r.c.e.coalescer.yielder.Yield()
		}
	}
}

// deliverFrames hands over every whole frame and moves what is left to the front. It
// gives the number of frames, and the size of the one that is incomplete, as far
// as known.
func (r *frameReader) deliverFrames() (frames, size int, err error) {
	c, from := r.c, 0
	for err == nil {
		var msg []byte
		msg, size, err = parseFrame(r.buf[from:r.n], c.e.cfg.Limits.frameBytes())
		if err != nil || msg == nil {
			break
		}
		if frames == 0 && r.deferReplies {
			c.out.readerWillFlush.Store(true)
		}
		if in, ok := c.h.(*inboundHandler); ok && frames%previewFrames == 0 {
			in.previewCalls(r.buf[from:r.n])
		}
		err = c.deliverMessage(msg)
		frames++
		from += size
	}
	if from > 0 {
		r.n = copy(r.buf, r.buf[from:r.n])
		r.endBatch(frames)
	}
	return frames, size, err
}

// endBatch closes a batch: the replies leave. Who sends after held is cleared wakes
// the writer; what was sent before is flushed here.
func (r *frameReader) endBatch(frames int) {
	r.c.e.count.framesIn.Add(uint64(frames))
	if r.deferReplies {
		r.c.out.readerWillFlush.Store(false)
		defer r.c.out.flush()
	}
	r.c.h.BatchEnd(r.c)
}

// updateReadDeadline sees to it that a frame that has begun arrives within FrameTimeout,
// or half of that under a stream of frames, where the deadline is not moved each
// time.
func (r *frameReader) updateReadDeadline(newFrame bool) error {
	if r.n == 0 {
		if r.deadlineSetAt.IsZero() {
			return nil
		}
		r.deadlineSetAt = time.Time{}
		return r.nc.SetReadDeadline(time.Time{})
	}
	if !newFrame && !r.deadlineSetAt.IsZero() {
		return nil
	}
	timeout := r.c.e.cfg.Limits.frameTimeout()
	if t := now(); t.Sub(r.deadlineSetAt) > timeout/2 {
		r.deadlineSetAt = t
		return r.nc.SetReadDeadline(t.Add(timeout))
	}
	return nil
}

// largeFramePool has buffers for large frames.
var largeFramePool = sync.Pool{New: func() any { return new([]byte) }}

// readLargeFrame receives a frame that does not fit into the buffer.
func (r *frameReader) readLargeFrame(size int) error {
	c := r.c
	c.readingLargeFrame.Store(true)
	defer c.readingLargeFrame.Store(false)
	if !c.e.budget.acquire(size, c.ctx.Done()) {
		return c.closeReason()
	}
	defer c.e.budget.release(size)
	memory := largeFramePool.Get().(*[]byte)
	defer largeFramePool.Put(memory)
	b := *memory
	if cap(b) < size {
		b = make([]byte, size)
	}
	b = b[:size]
	if cap(b) <= maxReusedBufferBytes {
		*memory = b
	}
	n := copy(b, r.buf[:r.n])
	if err := r.readRest(b[n:]); err != nil {
		return err
	}
	r.n = 0
	r.deadlineSetAt = time.Time{}
	c.e.count.reads.Add(1)
	c.e.count.bytesIn.Add(uint64(size - n))
	c.out.volume.received.Add(uint64(size - n))
	if err := r.nc.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	msg, _, err := parseFrame(b, c.e.cfg.Limits.frameBytes())
	if err != nil {
		return err
	}
	c.out.readerWillFlush.Store(r.deferReplies)
	err = c.deliverMessage(msg)
	r.endBatch(1)
	return err
}

// readRest reads the rest of a large frame. A node has FrameTimeout for each part of it, since a record cannot be
// cut, and would otherwise never cross a thin link. A client has it for the whole, so that none holds the budget for long.
func (r *frameReader) readRest(rest []byte) error {
	partBytes := len(rest)
	if r.c.Remote().Role == RoleNode {
		partBytes = nodeChunkBytes
	}
	for part := range slices.Chunk(rest, partBytes) {
		if err := r.nc.SetReadDeadline(now().Add(r.c.e.cfg.Limits.frameTimeout())); err != nil {
			return err
		}
		if _, err := io.ReadFull(r.nc, part); err != nil {
			return err
		}
	}
	return nil
}

// memoryBudget bounds the memory of large messages while they are received. It counts
// in units; a reader takes all units of its message before it allocates.
type memoryBudget struct {
	turn  chan struct{} // capacity 1: held while units are taken, so nobody holds a part for ever
	units chan struct{} // what is taken; its capacity is the budget
}

const budgetUnit = 64 << 10

func newMemoryBudget(bytes int) *memoryBudget {
	return &memoryBudget{turn: make(chan struct{}, 1), units: make(chan struct{}, (bytes+budgetUnit-1)/budgetUnit)}
}

func budgetUnitsFor(bytes int) int { return (bytes + budgetUnit - 1) / budgetUnit }

// acquire waits until bytes are free; false if done was closed first. Those who
// hold units advance or fail within FrameTimeout, so the wait ends.
func (b *memoryBudget) acquire(bytes int, done <-chan struct{}) bool {
	select {
	case b.turn <- struct{}{}:
	case <-done:
		return false
	}
	defer func() { <-b.turn }()
	for i := range min(budgetUnitsFor(bytes), cap(b.units)) {
		select {
		case b.units <- struct{}{}:
		case <-done:
			for range i {
				<-b.units
			}
			return false
		}
	}
	return true
}

// release returns what take took.
func (b *memoryBudget) release(bytes int) {
	for range min(budgetUnitsFor(bytes), cap(b.units)) {
		<-b.units
	}
}

// Messages from minCompressed to maxCompressed bytes are compressed. Smaller ones gain nothing, and the upper
// limit bounds what a receiver has to allocate.
const minCompressed, maxCompressed = 256, 1 << 20

// A compressionBuffers is the memory for one message in both its forms.
type compressionBuffers struct{ plain, compressed []byte }

var compressionBufferPool = sync.Pool{New: func() any { return new(compressionBuffers) }}

// compress gives head+body as one message of kindCompressed, or as they are if that saves less than a sixteenth.
// The result is valid until p is used again.
func (p *compressionBuffers) compress(head, body []byte) (_, _ []byte) {
	p.plain = append(append(p.plain[:0], head...), body...)
	p.compressed = slices.Grow(p.compressed[:0], 1+s2.MaxEncodedLen(len(p.plain)))
	block := s2.Encode(p.compressed[1:cap(p.compressed)], p.plain)
	if len(block) > len(p.plain)-len(p.plain)/16 {
		return head, body
	}
	return append(p.compressed, kindCompressed), block
}

// decompress is the reverse of compress.
func (p *compressionBuffers) decompress(msg []byte) (plain []byte, err error) {
	n, err := s2.DecodedLen(msg[1:])
	if err != nil || n == 0 || n > maxCompressed {
		return nil, fmt.Errorf("%w: a compressed message of %d bytes", ErrCorrupt, n)
	}
	p.plain, err = s2.Decode(p.plain[:cap(p.plain)], msg[1:])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return p.plain, nil
}

// deliverMessage hands a message to the handler, in its plain form.
func (c *streamConn) deliverMessage(msg []byte) error {
	if msg[0] != kindCompressed || !c.out.compresses.Load() {
		c.h.Receive(c, msg)
		return nil
	}
	p := compressionBufferPool.Get().(*compressionBuffers)
	defer compressionBufferPool.Put(p)
	plain, err := p.decompress(msg)
	if err == nil {
		c.h.Receive(c, plain)
	}
	return err
}
