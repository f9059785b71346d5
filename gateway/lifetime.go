package gateway

import (
	"context"
	"net/http"

	"example.com/kvstore/internal/pause"
)

// This file says when a request is no longer carried out.

// initContexts makes the contexts of the call. The function that it returns ends them.
//
// Package http cancels a request when the connection's input ends. But a caller may close its
// sending side and wait for the answer (RFC 9112, 9.6), so that is not heeded. The store bounds the
// time of a single call, and a stream finds out by writing: see stream.watch.
func (c *call) initContexts() (end context.CancelFunc) {
	c.ctx = c.r.Context()
	end = func() {}
	switch {
	case c.conn != nil:
		c.ctx = c.handler.serverCtx
	case c.mayHalfClose():
		if deadline, ok := c.ctx.Deadline(); ok {
			c.ctx, end = context.WithDeadline(context.WithoutCancel(c.ctx), deadline)
		} else {
			c.ctx, end = context.WithCancel(context.WithoutCancel(c.ctx))
		}
	}
	if c.timeout > 0 {
		timed, cancel := context.WithTimeout(c.ctx, c.timeout)
		outer := end
		c.ctx, end = timed, func() { cancel(); outer() }
	}
	c.readClaim.Begin(c.ctx, c.handler.buffered)
	c.delayedByPause = !c.isGetOrHead() && c.mayBeDelayedByPause()
	return end
}

// isFromHTTPServer reports whether the request came through an http.Server.
func (c *call) isFromHTTPServer() bool { return c.r.Context().Value(http.ServerContextKey) != nil }

func (c *call) mayHalfClose() bool { return c.r.ProtoMajor == 1 && c.isFromHTTPServer() }

// rejectIfDelayedByPause refuses a write that may have waited while the process stood still (rule: not-late).
// It is the last thing before the store is called.
func (c *call) rejectIfDelayedByPause() error {
	if !c.delayedByPause && !c.mayBeDelayedByPause() {
		return nil
	}
	c.w.Header().Set("Connection", "close") // more of the same may follow on it
	return pause.ErrLate
}

func (c *call) mayBeDelayedByPause() bool {
	if c.conn != nil {
		return pause.Late(c.conn)
	}
	return c.isFromHTTPServer() && c.handler.pauses.Lately()
}

// pauseAwareContext is a context that ends when it is found that the process has stood still. It is for a
// batch, whose writes may go one by one, each with a deadline that counts from its own beginning.
type pauseAwareContext struct {
	context.Context
	cancel context.CancelFunc
	call   *call
}

func (c pauseAwareContext) Err() error {
	if c.call.mayBeDelayedByPause() {
		c.cancel()
	}
	return c.Context.Err()
}
