package transport

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"
)

// Request is a call, or a one-way message, from another node. It is reused when
// the handler returns: copy what outlives that, the Responder included.
type Request struct {
	Op       uint8
	Body     []byte    // dies with the handler's return
	Deadline time.Time // zero for a one-way message
	Arrived  time.Time // when it was read, with others; zero likewise
	From     Identity
	Responder
}

// Responder answers one call, at any time, from any goroutine, once. It is a
// small value to be copied. For a one-way message it does nothing.
type Responder struct {
	m  *Mux
	c  Conn
	id uint64
}

// Reply answers with head+body, copied before it returns. Replies given in the
// connection's reader leave when its batch ends, others with the writer. When
// the caller does not read its replies, so that Limits.QueueBytes wait, the
// connection is closed.
func (r Responder) Reply(head, body []byte) {
	if r.c == nil {
		return
	}
	s := newScratch()
	s.b = append(appendReply(s.b, r.id), head...)
	err := r.c.Send(s.b, body)
	s.free()
	r.handleSendError(err)
}

// Fail answers with a *RemoteError. Text is cut at 1 KiB.
func (r Responder) Fail(code uint8, text string) {
	if r.c == nil {
		return
	}
	s := newScratch()
	s.b = appendFail(s.b, r.id, code, text)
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

// Flusher collects replies to many connections and lets each connection's leave
// together: for a goroutine that completes requests in groups. The zero value
// is ready. It belongs to one goroutine.
type Flusher struct{ touched []Conn }

// Reply queues the reply head+body, copied before it returns, until Flush.
func (f *Flusher) Reply(r Responder, head, body []byte) {
	if r.c == nil {
		return
	}
	s := newScratch()
	s.b = append(appendReply(s.b, r.id), head...)
	err := r.c.Queue(s.b, body)
	s.free()
	r.handleSendError(err)
	if !slices.Contains(f.touched, r.c) { // a handful: replicas have few peers at a time
		f.touched = append(f.touched, r.c)
	}
}

// Flush writes what each connection has, once, as far as it goes without
// blocking. A connection's writer goroutine does the rest.
func (f *Flusher) Flush() {
	for i, c := range f.touched {
		c.Flush()
		f.touched[i] = nil
	}
	f.touched = f.touched[:0]
}

// inboundHandler handles the requests of one accepted connection.
type inboundHandler struct {
	m          *Mux
	req        Request
	batchStart time.Time // when the running batch began; zero between batches
	calls      dedupWindow
	previews   []Preview
}

func (in *inboundHandler) Opened(c Conn) {
	in.req.From = c.Remote()
	in.m.addInbound(c)
}

func (in *inboundHandler) Receive(c Conn, msg []byte) {
	m, err := decodeMessage(msg)
	if err != nil || (m.kind != kindCall && m.kind != kindOneWay) || in.m.cfg.Handle == nil {
		in.m.count.malformed.Add(1)
		c.Close()
		return
	}
	if _, stream := c.(*streamConn); !stream && m.kind == kindCall && !in.calls.addIfNew(m.id) { // a stream doubles nothing
		return // a copy of one that is or was under way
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
			in.batchStart = now()
		}
		r.Arrived, r.Deadline = in.batchStart, in.batchStart.Add(m.remaining)
		r.Responder = Responder{m: in.m, c: c, id: m.id}
	}
	in.m.cfg.Handle(r)
	r.Body = nil
}

func (in *inboundHandler) BatchEnd(c Conn) {
	in.batchStart = time.Time{}
	c.Flush() // for transports that wait to be told
}

func (in *inboundHandler) Closed(c Conn, _ error) { in.m.removeInbound(c) }

// scratchBuffer holds the header and the head of one message on its way into a
// connection's buffer.
type scratchBuffer struct{ b []byte }

// maxScratch is the largest buffer that is kept for the next message.
const maxScratch = 64 << 10

var scratchPool = sync.Pool{New: func() any { return &scratchBuffer{b: make([]byte, 0, 256)} }}

func newScratch() *scratchBuffer { return scratchPool.Get().(*scratchBuffer) }

func (s *scratchBuffer) free() {
	if cap(s.b) <= maxScratch {
		s.b = s.b[:0]
		scratchPool.Put(s)
	}
}

// A Preview is a call that is about to be handled. Its checksum has not been verified, so
// nothing but speed may depend on it.
type Preview struct {
	Op   uint8
	Body []byte
}

// previewFrames is how many frames a reader looks ahead.
const previewFrames = 32

// previewCalls shows the calls in the first frames of b, if there are several.
func (in *inboundHandler) previewCalls(b []byte) {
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

// dedupWindowSize is how many ids below the highest one a window remembers. It exceeds the
// largest ring of pending calls, so only a long-stalled call falls outside, and its
// duplicate is dropped as too old.
const dedupWindowSize = 1 << 16

// A dedupWindow deduplicates calls on a connection by id. Without it, the duplicate of a
// refused call could run after the caller was told that nothing happened. Byte streams double nothing
// and do without: callers who find the ring full use up ids quickly, which would outdate good calls.
type dedupWindow struct {
	seen [dedupWindowSize / 64]uint64 // bit id mod dedupWindowSize, for ids in (top-dedupWindowSize, top]
	top  uint64                       // the highest id so far
}

// addIfNew reports whether id arrives for the first time, and remembers it.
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
