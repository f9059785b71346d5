package transport

import (
	"net"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/buffers"
	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/internal/base/socket"
)

// out is the writing half of a connection: a double buffer that senders append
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
type out struct {
	limits *Limits
	count  *traffic
	volume *volume
	gather *gather
	broken func(error) // closes the connection
	wake   chan struct{}
	// held: a reader is at work and will flush, so senders need not wake anybody.
	held atomic.Bool
	// compresses is set by the handshake, and holds for both directions.
	compresses atomic.Bool
	// shared, on the connection of a client, counts what waits for all clients beyond ownQueueBytes each.
	shared *atomic.Int64

	mu struct {
		sync.Mutex
		nc        net.Conn // nil until the connection is open
		buf       []byte   // frames that wait
		frames    int      // in buf
		spare     []byte
		flight    int // bytes in cur
		charged   int // its part of shared
		writing   bool
		gathering bool // resume will be called
		closed    bool
	}

	// Owned by whoever set writing.
	nc     net.Conn
	direct *socket.Writer // nil: this stream knows only blocking writes
	cur    []byte         // being written
	off    int            // how far

}

const (
	// keepBuffer is the largest buffer that is kept for the next frames.
	keepBuffer = 1 << 20
	// writePart is the most that is written at once, and what a client must take within WriteTimeout.
	writePart = 256 << 10
	// nodePart is what a node must take within WriteTimeout, and send within FrameTimeout. It is small because
	// several connections share a thin link, over which nodes must still get all their data.
	nodePart = readBuffer
)

func newOut(l *Limits, count *traffic, g *gather, broken func(error)) *out {
	return &out{limits: l, count: count, volume: new(volume), gather: g, broken: broken, wake: make(chan struct{}, 1)}
}

// serveClient is called before start. The connection may be closed meanwhile.
func (o *out) serveClient(l *Limits, shared *atomic.Int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.limits = l
	o.shared = shared
}

// start lets the frames go that were sent before the connection was open. The
// caller then runs the writer. It reports false if the connection is closed.
func (o *out) start(nc net.Conn) bool {
	o.nc, o.direct = nc, socket.NewWriter(nc)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.closed {
		return false
	}
	o.mu.nc = nc
	if o.mu.frames > 0 {
		o.wakeLocked()
	}
	return true
}

// wakeLocked makes the goroutine the writer. There is room for the token,
// because writing was false.
func (o *out) wakeLocked() {
	o.mu.writing = true
	o.wake <- struct{}{}
}

// send appends a frame. With lazy it waits for somebody else to start a write.
func (o *out) send(head, body []byte, lazy bool) error { return o.put(head, body, lazy, false) }

// offer is send for one who will try again.
func (o *out) offer(head, body []byte) error {
	if size := len(head) + len(body); size > ownQueueBytes && size <= o.limits.frameBytes() { // spares it the checksum
		o.mu.Lock()
		busy := !o.mu.closed && o.busyLocked(frameHeader+size, true)
		o.mu.Unlock()
		if busy {
			return ErrBusy
		}
	}
	return o.put(head, body, false, true)
}

// busyLocked reports whether a frame has to be refused. Offers leave a quarter of the queue to others.
func (o *out) busyLocked(size int, offered bool) bool {
	waiting, limit := len(o.mu.buf)+o.mu.flight, o.limits.queueBytes()
	if offered {
		limit -= limit / 4
		if o.shared != nil && waiting+size > ownQueueBytes && o.exceedsShared(size) {
			return true
		}
	}
	return waiting > 0 && waiting+size > limit
}

// exceedsShared reports whether the queues of all clients have no room for a frame. One frame alone may
// exceed their bound, which in a small container is less than the largest reply.
func (o *out) exceedsShared(size int) bool {
	queued := o.shared.Load()
	return queued > 0 && queued+int64(size) > buffers.Bound(allClientsQueueBytes)
}

// chargeLocked follows every change of what waits.
func (o *out) chargeLocked() {
	beyond := max(len(o.mu.buf)+o.mu.flight-ownQueueBytes, 0)
	if o.mu.closed {
		beyond = 0
	}
	if o.shared != nil && beyond != o.mu.charged {
		o.shared.Add(int64(beyond - o.mu.charged))
		o.mu.charged = beyond
	}
}

func (o *out) put(head, body []byte, lazy, offered bool) error {
	if len(head)+len(body) > o.limits.frameBytes() {
		return ErrTooLarge
	}
	if n := len(head) + len(body); minCompressed <= n && n <= maxCompressed && o.compresses.Load() {
		p := packings.Get().(*packing)
		defer packings.Put(p)
		head, body = p.compress(head, body)
	}
	alone, err := o.append(head, body, lazy, offered)
	if alone {
		o.flush()
	}
	return err
}

// append adds a frame to those that wait. If alone, no other sender is about to add one, and the caller must flush.
func (o *out) append(head, body []byte, lazy, offered bool) (alone bool, err error) {
	sum := checksum(head, body)
	size := frameHeader + len(head) + len(body)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.closed {
		return false, ErrDown
	}
	if o.busyLocked(size, offered) {
		return false, ErrBusy
	}
	o.mu.buf = appendFrame(o.mu.buf, sum, head, body)
	prefetch.ToAppend(o.mu.buf, size)
	o.mu.frames++
	o.chargeLocked()
	if lazy || o.mu.writing || o.mu.nc == nil || o.held.Load() || o.gatherLocked() {
		return false, nil
	}
	// The goroutine would have to wait for a processor, in a busy program for milliseconds.
	if o.gather.knowsSenders() && len(o.mu.buf) < gatherBytes {
		return true, nil
	}
	o.wakeLocked()
	return false, nil
}

// gatherLocked reports whether the frames wait for more to come. Then resume follows.
func (o *out) gatherLocked() bool {
	if len(o.mu.buf) >= gatherBytes {
		return false
	}
	o.mu.gathering = o.mu.gathering || o.gather.enlist(o)
	return o.mu.gathering
}

// resume lets the gathered frames go.
func (o *out) resume() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.gathering = false
	if !o.mu.writing && o.mu.frames > 0 {
		o.wakeLocked()
	}
}

// flush makes one non-blocking attempt to write the buffer. If another goroutine is
// already writing, that goroutine will empty it.
func (o *out) flush() {
	o.mu.Lock()
	if o.mu.writing || o.mu.closed || o.mu.nc == nil || o.mu.frames == 0 {
		o.mu.Unlock()
		return
	}
	if o.direct == nil {
		o.wakeLocked()
		o.mu.Unlock()
		return
	}
	o.mu.writing = true
	o.swapLocked()
	o.mu.Unlock()

	// The goroutine meets the same error. It may close the connection, since it holds none of a sender's locks.
	_ = o.writeDirect()
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.off == len(o.cur) && o.mu.frames == 0 && !o.mu.closed {
		o.retireLocked()
		o.mu.writing = false
		return
	}
	o.wakeLocked()
}

// run is the writer goroutine. It returns when the connection is closed.
func (o *out) run() {
	for range o.wake {
		o.gather.yield()
		for first := true; ; first = false {
			if err := o.finish(); err != nil {
				o.broken(err)
			}
			more, closed := o.next(first)
			if closed {
				return
			}
			if !more {
				break
			}
		}
	}
}

// next takes the waiting frames, or goes idle when there are none. Unless they are the first
// since the writer was woken, they may wait for a gather.
func (o *out) next(first bool) (more, closed bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.retireLocked()
	switch {
	case o.mu.closed:
		o.mu.buf = nil
		o.mu.spare = nil
		return false, true
	case o.mu.frames == 0, !first && o.gatherLocked():
		o.mu.writing = false
		return false, false
	}
	o.swapLocked()
	return true, false
}

func (o *out) swapLocked() {
	o.retireLocked()
	o.count.framesOut.Add(uint64(o.mu.frames))
	o.cur = o.mu.buf
	o.off = 0
	o.mu.buf = o.mu.spare
	o.mu.spare = nil
	o.mu.frames = 0
	o.mu.flight = len(o.cur)
	o.count.bytesOut.Add(uint64(len(o.cur)))
	o.volume.sent.Add(uint64(len(o.cur)))
}

// retireLocked makes the written buffer the spare one.
func (o *out) retireLocked() {
	if o.cur != nil && cap(o.cur) <= keepBuffer && (o.shared == nil || cap(o.cur) <= 2*ownQueueBytes) {
		o.mu.spare = o.cur[:0]
	}
	o.cur = nil
	o.off = 0
	o.mu.flight = 0
	o.chargeLocked()
}

// writeDirect writes what the stream takes at once.
func (o *out) writeDirect() error {
	o.count.writes.Add(1)
	n, err := o.direct.TryWrite(o.cur[o.off:])
	o.off += n
	return err
}

// finish writes the rest of cur, blocking. Only the goroutine does that.
func (o *out) finish() error {
	if o.direct != nil && o.off == 0 && len(o.cur) > 0 {
		if err := o.writeDirect(); err != nil {
			return err
		}
	}
	partBytes := nodePart
	if o.shared != nil {
		partBytes = writePart
	}
	for o.off < len(o.cur) {
		part := o.cur[o.off:min(len(o.cur), o.off+partBytes)]
		if err := o.nc.SetWriteDeadline(now().Add(o.limits.writeTimeout())); err != nil {
			return err
		}
		o.count.writes.Add(1)
		n, err := o.nc.Write(part)
		o.off += n
		if err != nil {
			return err
		}
	}
	return nil
}

// close refuses further frames and ends the goroutine, once the caller has
// closed the stream under a write that may be blocked.
func (o *out) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.closed {
		return
	}
	o.mu.closed = true
	o.chargeLocked()
	if !o.mu.writing {
		o.wakeLocked()
	}
}

// traffic counts what the connections of an endpoint moved.
type traffic struct {
	writes, reads, framesOut, framesIn, bytesOut, bytesIn, refused atomic.Uint64
}
