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

// probeEvery is how often a stream without lines asks whether a caller who sends no more is still there.
const probeEvery = 250 * time.Millisecond

// A stream is an answer of one JSON value a line.
type stream struct {
	*call
	lines int // sent so far

	mu struct {
		sync.Mutex      // held while writing
		begun      bool // the status was sent
		wrote      bool // since watch has looked
	}
}

// stream answers with the lines that produce sends. An error after the first line is too late for
// the status. It becomes the last line, and the connection is broken off, so that no client takes a
// part for the whole.
func (c *call) stream(produce func(*stream) error) error {
	s := &stream{call: c}
	web.SetType(c.w, "application/x-ndjson")
	c.setWriteDeadline(time.Time{}) // waiting for the store is not the caller's fault
	err := s.watch(produce)
	c.startWriting()
	if !s.mu.begun {
		return err
	}
	if err == nil && s.endsByClosing() && c.conn != nil {
		err = s.flush()
	}
	if err != nil {
		_ = s.sendJSON(problemOf(err)) // the error may be that the caller is gone
		s.breakOff()
	} else if s.endsByClosing() {
		resetAtClose(c.conn, false)
	}
	return nil
}

// endsByClosing reports whether only the end of the connection tells that of the answer, as in HTTP/1.0.
func (s *stream) endsByClosing() bool { return !s.r.ProtoAtLeast(1, 1) }

// breakOff ends the answer so that the caller sees an error.
func (s *stream) breakOff() {
	s.startWriting()
	_ = s.flush()
	if s.endsByClosing() {
		if conn, _, err := http.NewResponseController(s.w).Hijack(); err == nil {
			resetAtClose(conn, true)
			cut(conn)
			return
		}
	}
	if s.served() { // only a server recovers from it
		panic(http.ErrAbortHandler)
	}
}

// watch runs produce, and ends its reads when the caller has gone. One who has closed only the
// sending side looks the same until something is written. So after the end of the input a stream
// that has no lines to send sends blanks, which JSON ignores.
func (s *stream) watch(produce func(*stream) error) error {
	if !s.mayHalfClose() {
		return produce(s)
	}
	ctx, cancel := context.WithCancel(s.ctx)
	s.reading.Begin(ctx, s.handler.buffered)
	ended := make(chan struct{})
	stop := context.AfterFunc(s.r.Context(), func() {
		defer close(ended)
		defer cancel()
		for run.Pause(ctx, probeEvery) == nil && s.probe() == nil {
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

func (s *stream) probe() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.wrote {
		s.mu.wrote = false
		return nil
	}
	return s.writeLocked(line{frame: []byte(" ")}, true)
}

func (s *stream) sendItem(it kvstore.Item) error { return s.send(lineOf(it)) }

func (s *stream) sendJSON(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.send(line{frame: append(b, '\n')})
}

func (s *stream) send(l line) error {
	s.lines++
	if s.r.Method == http.MethodHead {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.wrote = true
	err := s.writeLocked(l, false)
	if s.lines == 1 {
		s.startWriting()
		_ = s.flush() // the next write tells of a failure
		s.setWriteDeadline(time.Time{})
	}
	return err
}

func (s *stream) writeLocked(l line, flush bool) error {
	if !s.mu.begun && s.endsByClosing() {
		resetAtClose(s.conn, true)
	}
	s.mu.begun = true
	s.startWriting()
	defer s.setWriteDeadline(time.Time{})
	if err := l.write(s.w); err != nil || !flush {
		return err
	}
	return s.flush()
}

func (s *stream) flush() error { return http.NewResponseController(s.w).Flush() }
