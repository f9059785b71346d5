package transport

import (
	"net"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/buffers"
	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/internal/base/socket"
)

// frameWriter is the writing half of a connection: a double buffer that senders append
// frames to, and one writer at a time that takes it whole.
//
// The writer is usually a goroutine, woken by a sender. Before it takes
// the buffer it waits for the gather: the other senders that are about to run add
// their frames first, and many leave in one system call. At
// the end of a batch a reader may be the writer, and so may a sender that is alone,
// for one write that does not block; the goroutine finishes what is left.
//
//	idle --send, flush--> writing --nothing left--> idle
//
// Invariant: whoever set writing owns cur, off and direct, and either clears
// writing or passes it on with a token in wake. Close sets writing like a sender,
// so the goroutine always gets to see it.
type frameWriter struct {
	limits    *Limits
	count     *trafficCounters
	volume    *byteCounters
	coalescer *writeCoalescer
	onError   func(error) // closes the connection
	wake      chan struct{}
	// held: a reader is at work and will flush, so senders need not wake anybody.
	readerWillFlush atomic.Bool
	// compresses is set by the handshake, and holds for both directions.
	compresses atomic.Bool
	// shared, on the connection of a client, counts what waits for all clients beyond perClientReservedBytes each.
	allClientsQueued *atomic.Int64

	mu struct {
		sync.Mutex
		nc            net.Conn // nil until the connection is open
		buf           []byte   // frames that wait
		frames        int      // in buf
		spare         []byte
		inFlightBytes int // bytes in cur
		charged       int // its part of shared
		writing       bool
		coalescing    bool // resume will be called
		closed        bool
	}

	// Owned by whoever set writing.
	nc     net.Conn
	direct *socket.Writer // nil: this stream knows only blocking writes
	cur    []byte         // being written
	off    int            // how far

}

const (
	// maxReusedBufferBytes is the largest buffer that is kept for the next frames.
	maxReusedBufferBytes = 1 << 20
	// clientChunkBytes is the most that is written at once, and what a client must take within WriteTimeout.
	clientChunkBytes = 256 << 10
	// nodeChunkBytes is what a node must take within WriteTimeout, and send within FrameTimeout. It is small because
	// several connections share a thin link, over which nodes must still get all their data.
	nodeChunkBytes = readBufferBytes
)

func newFrameWriter(l *Limits, count *trafficCounters, g *writeCoalescer, onError func(error)) *frameWriter {
	return &frameWriter{limits: l, count: count, volume: new(byteCounters), coalescer: g, onError: onError, wake: make(chan struct{}, 1)}
}

// applyClientLimits is called before start. The connection may be closed meanwhile.
func (w *frameWriter) applyClientLimits(l *Limits, shared *atomic.Int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.limits = l
	w.allClientsQueued = shared
}

// start lets the frames go that were sent before the connection was open. The
// caller then runs the writer. It reports false if the connection is closed.
func (w *frameWriter) start(nc net.Conn) bool {
	w.nc, w.direct = nc, socket.NewWriter(nc)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.closed {
		return false
	}
	w.mu.nc = nc
	if w.mu.frames > 0 {
		w.wakeLocked()
	}
	return true
}

// wakeLocked makes the goroutine the writer. There is room for the token,
// because writing was false.
func (w *frameWriter) wakeLocked() {
	w.mu.writing = true
	w.wake <- struct{}{}
}

// send appends a frame. With lazy it waits for somebody else to start a write.
func (w *frameWriter) send(head, body []byte, queueOnly bool) error {
	return w.sendFrame(head, body, queueOnly, false)
}

// trySend is send for one who will try again.
func (w *frameWriter) trySend(head, body []byte) error {
	if size := len(head) + len(body); size > perClientReservedBytes && size <= w.limits.frameBytes() { // spares it the checksum
		w.mu.Lock()
		busy := !w.mu.closed && w.isQueueFullLocked(frameHeader+size, true)
		w.mu.Unlock()
		if busy {
			return ErrBusy
		}
	}
	return w.sendFrame(head, body, false, true)
}

// isQueueFullLocked reports whether a frame has to be refused. Offers leave a quarter of the queue to others.
func (w *frameWriter) isQueueFullLocked(size int, canRetry bool) bool {
	waiting, limit := len(w.mu.buf)+w.mu.inFlightBytes, w.limits.queueBytes()
	if canRetry {
		limit -= limit / 4
		if w.allClientsQueued != nil && waiting+size > perClientReservedBytes && w.exceedsAllClientsLimit(size) {
			return true
		}
	}
	return waiting > 0 && waiting+size > limit
}

// exceedsAllClientsLimit reports whether the queues of all clients have no room for a frame. One frame alone may
// exceed their bound, which in a small container is less than the largest reply.
func (w *frameWriter) exceedsAllClientsLimit(size int) bool {
	queued := w.allClientsQueued.Load()
	return queued > 0 && queued+int64(size) > buffers.Bound(allClientsQueueBytes)
}

// updateSharedUsageLocked follows every change of what waits.
func (w *frameWriter) updateSharedUsageLocked() {
	beyond := max(len(w.mu.buf)+w.mu.inFlightBytes-perClientReservedBytes, 0)
	if w.mu.closed {
		beyond = 0
	}
	if w.allClientsQueued != nil && beyond != w.mu.charged {
		w.allClientsQueued.Add(int64(beyond - w.mu.charged))
		w.mu.charged = beyond
	}
}

func (w *frameWriter) sendFrame(head, body []byte, queueOnly, canRetry bool) error {
	if len(head)+len(body) > w.limits.frameBytes() {
		return ErrTooLarge
	}
	if n := len(head) + len(body); minCompressed <= n && n <= maxCompressed && w.compresses.Load() {
		p := compressionBufferPool.Get().(*compressionBuffers)
		defer compressionBufferPool.Put(p)
		head, body = p.compress(head, body)
	}
	mustFlush, err := w.enqueueFrame(head, body, queueOnly, canRetry)
	if mustFlush {
		w.flush()
	}
	return err
}

// enqueueFrame adds a frame to those that wait. If alone, no other sender is about to add one, and the caller must flush.
func (w *frameWriter) enqueueFrame(head, body []byte, queueOnly, canRetry bool) (mustFlush bool, err error) {
	sum := checksum(head, body)
	size := frameHeader + len(head) + len(body)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.closed {
		return false, ErrDown
	}
	if w.isQueueFullLocked(size, canRetry) {
		return false, ErrBusy
	}
	w.mu.buf = appendFrame(w.mu.buf, sum, head, body)
	prefetch.ToAppend(w.mu.buf, size)
	w.mu.frames++
	w.updateSharedUsageLocked()
	if queueOnly || w.mu.writing || w.mu.nc == nil || w.readerWillFlush.Load() || w.deferWriteLocked() {
		return false, nil
	}
	// The goroutine would have to wait for a processor, in a busy program for milliseconds.
	if w.coalescer.useHoldCredit() && len(w.mu.buf) < maxCoalesceBytes {
		return true, nil
	}
	w.wakeLocked()
	return false, nil
}

// deferWriteLocked reports whether the frames wait for more to come. Then resume follows.
func (w *frameWriter) deferWriteLocked() bool {
	if len(w.mu.buf) >= maxCoalesceBytes {
		return false
	}
	w.mu.coalescing = w.mu.coalescing || w.coalescer.deferIfHeld(w)
	return w.mu.coalescing
}

// resume lets the gathered frames go.
func (w *frameWriter) resume() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.coalescing = false
	if !w.mu.writing && w.mu.frames > 0 {
		w.wakeLocked()
	}
}

// flush makes one non-blocking attempt to write the buffer. If another goroutine is
// already writing, that goroutine will empty it.
func (w *frameWriter) flush() {
	w.mu.Lock()
	if w.mu.writing || w.mu.closed || w.mu.nc == nil || w.mu.frames == 0 {
		w.mu.Unlock()
		return
	}
	if w.direct == nil {
		w.wakeLocked()
		w.mu.Unlock()
		return
	}
	w.mu.writing = true
	w.swapBuffersLocked()
	w.mu.Unlock()

	// The goroutine meets the same error. It may close the connection, since it holds none of a sender's locks.
	_ = w.writeDirect()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.off == len(w.cur) && w.mu.frames == 0 && !w.mu.closed {
		w.recycleBufferLocked()
		w.mu.writing = false
		return
	}
	w.wakeLocked()
}

// run is the writer goroutine. It returns when the connection is closed.
func (w *frameWriter) run() {
	for range w.wake {
		w.coalescer.yieldToSenders()
		for first := true; ; first = false {
			if err := w.writeRemaining(); err != nil {
				w.onError(err)
			}
			more, closed := w.takeNextBuffer(first)
			if closed {
				return
			}
			if !more {
				break
			}
		}
	}
}

// takeNextBuffer takes the waiting frames, or goes idle when there are none. Unless they are the first
// since the writer was woken, they may wait for a gather.
func (w *frameWriter) takeNextBuffer(first bool) (more, closed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.recycleBufferLocked()
	switch {
	case w.mu.closed:
		w.mu.buf = nil
		w.mu.spare = nil
		return false, true
	case w.mu.frames == 0, !first && w.deferWriteLocked():
		w.mu.writing = false
		return false, false
	}
	w.swapBuffersLocked()
	return true, false
}

func (w *frameWriter) swapBuffersLocked() {
	w.recycleBufferLocked()
	w.count.framesOut.Add(uint64(w.mu.frames))
	w.cur = w.mu.buf
	w.off = 0
	w.mu.buf = w.mu.spare
	w.mu.spare = nil
	w.mu.frames = 0
	w.mu.inFlightBytes = len(w.cur)
	w.count.bytesOut.Add(uint64(len(w.cur)))
	w.volume.sent.Add(uint64(len(w.cur)))
}

// recycleBufferLocked makes the written buffer the spare one.
func (w *frameWriter) recycleBufferLocked() {
	if w.cur != nil && cap(w.cur) <= maxReusedBufferBytes && (w.allClientsQueued == nil || cap(w.cur) <= 2*perClientReservedBytes) {
		w.mu.spare = w.cur[:0]
	}
	w.cur = nil
	w.off = 0
	w.mu.inFlightBytes = 0
	w.updateSharedUsageLocked()
}

// writeDirect writes what the stream takes at once.
func (w *frameWriter) writeDirect() error {
	w.count.writes.Add(1)
	n, err := w.direct.TryWrite(w.cur[w.off:])
	w.off += n
	return err
}

// writeRemaining writes the rest of cur, blocking. Only the goroutine does that.
func (w *frameWriter) writeRemaining() error {
	if w.direct != nil && w.off == 0 && len(w.cur) > 0 {
		if err := w.writeDirect(); err != nil {
			return err
		}
	}
	partBytes := nodeChunkBytes
	if w.allClientsQueued != nil {
		partBytes = clientChunkBytes
	}
	for w.off < len(w.cur) {
		part := w.cur[w.off:min(len(w.cur), w.off+partBytes)]
		if err := w.nc.SetWriteDeadline(now().Add(w.limits.writeTimeout())); err != nil {
			return err
		}
		w.count.writes.Add(1)
		n, err := w.nc.Write(part)
		w.off += n
		if err != nil {
			return err
		}
	}
	return nil
}

// close refuses further frames and ends the goroutine, once the caller has
// closed the stream under a write that may be blocked.
func (w *frameWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.closed {
		return
	}
	w.mu.closed = true
	w.updateSharedUsageLocked()
	if !w.mu.writing {
		w.wakeLocked()
	}
}

// trafficCounters counts what the connections of an endpoint moved.
type trafficCounters struct {
	writes, reads, framesOut, framesIn, bytesOut, bytesIn, refused atomic.Uint64
}
