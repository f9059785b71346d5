package transport

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"
)

// Request is a call or a one-way message from another node. It is reused after the handler returns, so the handler
// must copy anything that it keeps, including the Responder.
type Request struct {
	Op       uint8
	Body     []byte    // valid only until the handler returns
	Deadline time.Time // zero for a one-way message
	// Arrived is when the call was read from the connection. It is zero for a one-way message.
	Arrived time.Time
	From    Identity
	Responder
}

// A Responder answers one call. It may be copied and used later from any goroutine, but only once. For a one-way
// message it does nothing.
type Responder struct {
	m  *Mux
	c  Conn
	id uint64
}

// Reply answers the call with head+body, which are copied before it returns. Replies made from the handler are
// written at the end of the current batch of requests, and other replies by the connection's writer. If the peer
// stops reading and Limits.QueueBytes are queued, the connection is closed.
func (r Responder) Reply(head, body []byte) {
	if r.c == nil {
		return
	}
	s := getScratchBuffer()
	s.b = append(appendReplyHeader(s.b, r.id), head...)
	err := r.c.Send(s.b, body)
	s.free()
	r.handleSendError(err)
}

// Fail answers the call with a *RemoteError. The text is truncated to 1 KiB.
func (r Responder) Fail(code uint8, text string) {
	if r.c == nil {
		return
	}
	s := getScratchBuffer()
	s.b = appendFailureMessage(s.b, r.id, code, text)
	err := r.c.Send(s.b, nil)
	s.free()
	r.handleSendError(err)
}

func (r Responder) handleSendError(err error) {
	switch {
	case err == nil:
	case errors.Is(err, ErrTooLarge):
		r.Fail(CodeTooLarge, "the reply exceeds the largest frame")
	case errors.Is(err, ErrBusy):
		r.m.count.busy.Add(1)
		r.c.Close()
	}
}

// A Flusher collects replies and writes them with one flush per connection. It suits a goroutine that completes
// requests in groups. The zero value is ready to use. A Flusher is not safe for concurrent use.
type Flusher struct{ touched []Conn }

// Reply copies head+body and queues it as the answer to r's call. Flush sends the queued replies.
func (f *Flusher) Reply(r Responder, head, body []byte) {
	if r.c == nil {
		return
	}
	s := getScratchBuffer()
	s.b = append(appendReplyHeader(s.b, r.id), head...)
	err := r.c.Queue(s.b, body)
	s.free()
	r.handleSendError(err)
	if !slices.Contains(f.touched, r.c) {
		// A linear search is enough, because a replica serves few peers at a time.
		f.touched = append(f.touched, r.c)
	}
}

// Flush makes one non-blocking write on each connection with queued replies. The connection's writer goroutine
// writes whatever remains.
func (f *Flusher) Flush() {
	for i, c := range f.touched {
		c.Flush()
		f.touched[i] = nil
	}
	f.touched = f.touched[:0]
}

// An inboundHandler handles the requests of one accepted connection.
type inboundHandler struct {
	m   *Mux
	req Request
	// batchStart is when the current batch of requests began. It is zero between batches.
	batchStart time.Time
	calls      dedupWindow
	previews   []Preview
}

func (in *inboundHandler) Opened(c Conn) {
	in.req.From = c.Remote()
	in.m.addInboundConn(c)
}

func (in *inboundHandler) Receive(c Conn, msg []byte) {
	m, err := decodeMessage(msg)
	if err != nil || (m.kind != kindCall && m.kind != kindOneWay) || in.m.cfg.Handle == nil {
		in.m.count.malformed.Add(1)
		c.Close()
		return
	}
	if _, stream := c.(*streamConn); !stream && m.kind == kindCall && !in.calls.addIfNew(m.id) {
		// The call is a duplicate. Byte streams skip this check, because they never duplicate messages.
		return
	}
	r := &in.req
	r.Op = m.op
	r.Body = m.body
	if m.kind == kindOneWay {
		r.Arrived = time.Time{}
		r.Deadline = time.Time{}
		r.Responder = Responder{}
	} else {
		if in.batchStart.IsZero() {
			in.batchStart = time.Now()
		}
		r.Arrived = in.batchStart
		r.Deadline = in.batchStart.Add(m.remaining)
		r.Responder = Responder{m: in.m, c: c, id: m.id}
	}
	in.m.cfg.Handle(r)
	r.Body = nil
}

func (in *inboundHandler) BatchEnd(c Conn) {
	in.batchStart = time.Time{}
	// Some transports send queued replies only when they are flushed.
	c.Flush()
}

func (in *inboundHandler) Closed(c Conn, _ error) { in.m.removeInboundConn(c) }

// A scratchBuffer is a pooled buffer for assembling the start of a message before it is copied into a connection's
// queue.
type scratchBuffer struct{ b []byte }

// maxScratch is the largest buffer that is kept for the next message.
const maxScratch = 64 << 10

var scratchPool = sync.Pool{New: func() any { return &scratchBuffer{b: make([]byte, 0, 256)} }}

func getScratchBuffer() *scratchBuffer { return scratchPool.Get().(*scratchBuffer) }

func (s *scratchBuffer) free() {
	if cap(s.b) <= maxScratch {
		s.b = s.b[:0]
		scratchPool.Put(s)
	}
}

// A Preview is a call that is about to be handled. Its checksum has not been verified, so use it only for
// optimizations such as prefetching.
type Preview struct {
	Op   uint8
	Body []byte
}

// previewFrames is the maximum number of frames whose calls are passed to MuxConfig.Preview at once.
const previewFrames = 32

// prefetchForBufferedCalls passes the next calls in the read buffer b to the MuxConfig.Preview callback, which can prefetch
// their data. It skips the callback if it finds fewer than two calls.
func (in *inboundHandler) prefetchForBufferedCalls(b []byte) {
	if in.m.cfg.Preview == nil {
		return
	}
	in.previews = in.previews[:0]
	for i := 0; i < previewFrames && len(b) > frameHeader; i++ {
		n := binary.LittleEndian.Uint32(b)
		b = b[frameHeader:]
		if uint64(n) > uint64(len(b)) {
			break
		}
		if m, err := decodeMessage(b[:n]); err == nil && m.kind == kindCall {
			in.previews = append(in.previews, Preview{m.op, m.body})
		}
		b = b[n:]
	}
	if len(in.previews) > 1 {
		in.m.cfg.Preview(in.previews)
	}
}

// dedupWindowSize is the number of recent call IDs that are remembered to detect duplicates. A call with an older
// ID is dropped. This affects only calls that were delayed for a long time, because the window is far larger than
// the default limit on pending calls.
const dedupWindowSize = 1 << 16

// A dedupWindow detects calls that the network has duplicated, by remembering recent call IDs. Without it, a call
// could be refused and its duplicate executed, after the caller was told that nothing happened.
//
// Byte streams never duplicate messages, and must not use a dedupWindow. An overloaded sender skips many IDs, which
// could make a valid call look too old.
type dedupWindow struct {
	// seen has one bit for each ID in (top-dedupWindowSize, top], at index ID mod dedupWindowSize.
	seen [dedupWindowSize / 64]uint64
	top  uint64 // the highest id so far
}

// addIfNew records id and reports whether it is new. An ID older than the window counts as already seen.
func (w *dedupWindow) addIfNew(id uint64) bool {
	if id > w.top {
		if id-w.top >= dedupWindowSize {
			clear(w.seen[:])
		}
		for gone := w.top + 1; gone < id && id-w.top < dedupWindowSize; gone++ {
			w.seen[gone%dedupWindowSize/64] &^= 1 << (gone % 64)
		}
		w.top = id
		w.seen[id%dedupWindowSize/64] |= 1 << (id % 64)
		return true
	}
	if w.top-id >= dedupWindowSize || w.seen[id%dedupWindowSize/64]>>(id%64)&1 == 1 {
		return false
	}
	w.seen[id%dedupWindowSize/64] |= 1 << (id % 64)
	return true
}
