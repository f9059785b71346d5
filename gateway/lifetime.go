package gateway

import (
	"context"
	"net/http"

	"example.com/kvstore/internal/base/pause"
)

// This file decides when a request is cancelled, or is too late to be executed.

// initRequestContexts creates the request's contexts, and returns a function that cancels them.
//
// Package http cancels a request when the client closes its sending side. These contexts ignore that, because such
// a client may still be waiting for the response (RFC 9112, 9.6). An abandoned request still ends: calls to the
// store time out, and writes to a streaming response fail.
func (c *call) initRequestContexts() (end context.CancelFunc) {
	c.ctx = c.r.Context()
	end = func() {}
	switch {
	case c.conn != nil:
		c.ctx = c.handler.serverCtx
	case c.clientMayHalfClose():
		if deadline, ok := c.ctx.Deadline(); ok {
			c.ctx, end = context.WithDeadline(context.WithoutCancel(c.ctx), deadline)
		} else {
			c.ctx, end = context.WithCancel(context.WithoutCancel(c.ctx))
		}
	}
	if c.timeout > 0 {
		timed, cancel := context.WithTimeout(c.ctx, c.timeout)
		outer := end
		c.ctx = timed
		end = func() {
			cancel()
			outer()
		}
	}
	c.readClaim.Begin(c.ctx, c.handler.buffered)
	c.delayedByPause = !c.isGetOrHead() && c.mayBeDelayedByProcessPause()
	return end
}

// isFromHTTPServer reports whether the request came through an http.Server.
func (c *call) isFromHTTPServer() bool { return c.r.Context().Value(http.ServerContextKey) != nil }

func (c *call) clientMayHalfClose() bool { return c.r.ProtoMajor == 1 && c.isFromHTTPServer() }

// rejectIfDelayedByProcessPause refuses a write that may have been waiting while the process was paused (rule: not-late).
// Its client may have given up long ago, and the write could overwrite a newer value. This check must be the last
// step before the store is called.
func (c *call) rejectIfDelayedByProcessPause() error {
	if !c.delayedByPause && !c.mayBeDelayedByProcessPause() {
		return nil
	}
	// Close the connection, because more requests that waited during the process pause may be queued on it.
	c.w.Header().Set("Connection", "close")
	return pause.ErrLate
}

func (c *call) mayBeDelayedByProcessPause() bool {
	if c.conn != nil {
		return pause.Late(c.conn)
	}
	return c.isFromHTTPServer() && c.handler.pauses.Lately()
}

// A cancelOnProcessPauseContext cancels itself when it finds that the process was paused, as by SIGSTOP. This keeps the rest
// of a batch from being applied long after the client gave up. The store's timeouts are not enough, because each
// write of a batch may get a fresh deadline.
type cancelOnProcessPauseContext struct {
	context.Context
	cancel context.CancelFunc
	call   *call
}

func (c cancelOnProcessPauseContext) Err() error {
	if c.call.mayBeDelayedByProcessPause() {
		c.cancel()
	}
	return c.Context.Err()
}
