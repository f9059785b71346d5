package gateway

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/web"
)

// disconnectProbeInterval is how often a stream without lines asks whether a caller who sends no more is still there.
const disconnectProbeInterval = 250 * time.Millisecond

// A ndjsonStream is an answer of one JSON value a line.
type ndjsonStream struct {
	*call
	lines int // sent so far

	mu struct {
		sync.Mutex           // held while writing
		headerSent      bool // the status was sent
		wroteSinceProbe bool // since watch has looked
	}
}

// streamResponse answers with the lines that produce sends. An error after the first line is too late for
// the status. It becomes the last line, and the connection is broken off, so that no client takes a
// part for the whole.
func (c *call) streamResponse(produce func(*ndjsonStream) error) error {
	s := &ndjsonStream{call: c}
	web.SetType(c.w, "application/x-ndjson")
	c.setWriteDeadline(time.Time{}) // waiting for the store is not the caller's fault
	err := s.runUntilDisconnect(produce)
	c.extendWriteDeadline()
	if !s.mu.headerSent {
		return err
	}
	if err == nil && s.isCloseDelimited() && c.conn != nil {
		err = s.flush()
	}
	if err != nil {
		_ = s.sendJSON(problemFromError(err)) // the error may be that the caller is gone
		s.abortResponse()
	} else if s.isCloseDelimited() {
		setResetOnClose(c.conn, false)
	}
	return nil
}

// isCloseDelimited reports whether only the end of the connection tells that of the answer, as in HTTP/1.0.
func (s *ndjsonStream) isCloseDelimited() bool { return !s.r.ProtoAtLeast(1, 1) }

// abortResponse ends the answer so that the caller sees an error.
func (s *ndjsonStream) abortResponse() {
	s.extendWriteDeadline()
	_ = s.flush()
	if s.isCloseDelimited() {
		if conn, _, err := http.NewResponseController(s.w).Hijack(); err == nil {
			setResetOnClose(conn, true)
			abortConn(conn)
			return
		}
	}
	if s.isFromHTTPServer() { // only a server recovers from it
		panic(http.ErrAbortHandler)
	}
}

// runUntilDisconnect runs produce, and ends its reads when the caller has gone. One who has closed only the
// sending side looks the same until something is written. So after the end of the input a stream
// that has no lines to send sends blanks, which JSON ignores.
func (s *ndjsonStream) runUntilDisconnect(produce func(*ndjsonStream) error) error {
	if !s.mayHalfClose() {
		return produce(s)
	}
	ctx, cancel := context.WithCancel(s.ctx)
	s.readClaim.Begin(ctx, s.handler.buffered)
	ended := make(chan struct{})
	stop := context.AfterFunc(s.r.Context(), func() {
		defer close(ended)
		defer cancel()
		for run.Pause(ctx, disconnectProbeInterval) == nil && s.probeClient() == nil {
		}
	})
	defer func() {
		cancel()
		if !stop() {
			<-ended
		}
	}()
	return produce(s)
}

func (s *ndjsonStream) probeClient() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.wroteSinceProbe {
		s.mu.wroteSinceProbe = false
		return nil
	}
	return s.writeLocked(jsonTemplate{skeleton: []byte(" ")}, true)
}

func (s *ndjsonStream) sendItem(it kvstore.Item) error { return s.send(itemTemplate(it)) }

func (s *ndjsonStream) sendJSON(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.send(jsonTemplate{skeleton: append(b, '\n')})
}

func (s *ndjsonStream) send(l jsonTemplate) error {
	s.lines++
	if s.r.Method == http.MethodHead {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.wroteSinceProbe = true
	err := s.writeLocked(l, false)
	if s.lines == 1 {
		s.extendWriteDeadline()
		_ = s.flush() // the next write tells of a failure
		s.setWriteDeadline(time.Time{})
	}
	return err
}

func (s *ndjsonStream) writeLocked(l jsonTemplate, flush bool) error {
	if !s.mu.headerSent && s.isCloseDelimited() {
		setResetOnClose(s.conn, true)
	}
	s.mu.headerSent = true
	s.extendWriteDeadline()
	defer s.setWriteDeadline(time.Time{})
	if err := l.write(s.w); err != nil || !flush {
		return err
	}
	return s.flush()
}

func (s *ndjsonStream) flush() error { return http.NewResponseController(s.w).Flush() }
