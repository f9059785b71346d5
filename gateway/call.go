package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/web"
)

const (
	// freeBytes is what a request may hold without counting, so that large ones can't starve
	// small ones.
	freeBytes = 32 << 10
	// smallBytes is what net/http buffers: writing so much does not wait for the caller.
	smallBytes = 2 << 10
)

// A call is one request. This file bounds the memory and the time that its caller can take.
type call struct {
	*handler
	params
	w   http.ResponseWriter
	r   *http.Request
	ctx context.Context

	held  int64 // its part of handler.buffered
	lines int   // sent so far, if the answer is a stream
}

// hold counts n more bytes against Options.MaxBufferedBytes, until release or the end of the call.
func (c *call) hold(n int) error {
	if n <= freeBytes {
		return nil
	}
	c.held += int64(n)
	if all := c.buffered.Add(int64(n)); all > c.opts.MaxBufferedBytes && all > c.held {
		c.release(n)
		return fmt.Errorf("%w: other requests hold the gateway's %d bytes of buffers; try again", kvstore.ErrOverloaded, c.opts.MaxBufferedBytes)
	}
	return nil
}

// release undoes hold(n).
func (c *call) release(n int) {
	if n > freeBytes {
		c.held -= int64(n)
		c.buffered.Add(-int64(n))
	}
}

func (c *call) releaseAll() { c.release(int(c.held)) }

// body reads the request's body. Memory is taken as bytes arrive, not when they are announced.
func (c *call) body() ([]byte, error) {
	most := c.opts.MaxBodyBytes
	switch n := c.r.ContentLength; {
	case c.r.Body == nil || c.r.Body == http.NoBody:
		return nil, nil
	case n > most:
		return nil, c.bodyError(&http.MaxBytesError{})
	case n > 0:
		most = n
	}
	_ = http.NewResponseController(c.w).SetReadDeadline(run.Now().Add(c.opts.Patience)) // not every writer has deadlines
	from := http.MaxBytesReader(c.w, c.r.Body, c.opts.MaxBodyBytes)
	var b []byte
	for {
		if len(b) == cap(b) {
			more := max(len(b), smallBytes)
			if left := most - int64(len(b)); left >= 0 && left < int64(more) {
				more = int(left) + 1 // room to meet the end
			}
			if err := c.hold(more); err != nil {
				return nil, err
			}
			b = append(make([]byte, 0, len(b)+more), b...) // slices.Grow would take more than is counted
		}
		n, err := from.Read(b[len(b):cap(b)])
		if b = b[:len(b)+n]; err == io.EOF {
			return b, nil
		} else if err != nil {
			return nil, c.bodyError(err)
		}
	}
}

func (c *call) bodyError(err error) error {
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return fmt.Errorf("%w: a body may have %d bytes", kvstore.ErrValueTooLarge, c.opts.MaxBodyBytes)
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return web.Refusal(http.StatusRequestTimeout, "slow_body", fmt.Sprintf("the body did not arrive within %v", c.opts.Patience))
	}
	return invalidf("the body is incomplete: %v", err)
}

// startWriting gives the caller Options.Patience to take what is written next.
func (c *call) startWriting() { c.setWriteDeadline(run.Now().Add(c.opts.Patience)) }

func (c *call) setWriteDeadline(t time.Time) {
	_ = http.NewResponseController(c.w).SetWriteDeadline(t) // not every writer has deadlines
}

// send answers with a whole body.
func (c *call) send(status int, mediaType string, body []byte) error {
	if err := c.hold(len(body)); err != nil {
		return err
	}
	if len(body) > smallBytes || c.r.Method == http.MethodHead {
		c.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		c.startWriting()
	}
	web.SetType(c.w, mediaType)
	c.w.WriteHeader(status)
	if c.r.Method != http.MethodHead {
		_, _ = c.w.Write(body) // it fails if the caller is gone
	}
	return nil
}

func (c *call) sendJSON(status int, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return c.send(status, web.JSON, append(body, '\n'))
}

// acknowledge answers a write, unless it has failed with err.
func (c *call) acknowledge(err error) error {
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// stream answers with the lines that produce gives to sendLine. An error after the first line is
// too late for the status. It becomes the last line, and the connection is broken off, so that no
// client takes a part for the whole.
func (c *call) stream(produce func() error) error {
	web.SetType(c.w, "application/x-ndjson")
	c.setWriteDeadline(time.Time{}) // waiting for the store is not the caller's fault
	err := produce()
	if err == nil || c.lines == 0 {
		c.startWriting()
		return err
	}
	_ = c.sendLine(problemOf(err)) // the error may be that the caller is gone
	c.startWriting()
	_ = http.NewResponseController(c.w).Flush()
	if c.ctx.Value(http.ServerContextKey) != nil { // only a server recovers from it
		panic(http.ErrAbortHandler)
	}
	return nil
}

func (c *call) sendLine(v any) error {
	line, err := json.Marshal(v)
	if err == nil {
		err = c.hold(len(line))
	}
	if err != nil {
		return err
	}
	defer c.release(len(line))
	c.startWriting()
	defer c.setWriteDeadline(time.Time{})
	_, err = c.w.Write(append(line, '\n'))
	if c.lines++; c.lines == 1 {
		_ = http.NewResponseController(c.w).Flush() // the next write tells of a failure
	}
	return err
}
