package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/web"
)

// keepAliveInterval is how often a stream of events sends a comment, so that proxies keep it open and a
// caller who has gone is noticed.
const keepAliveInterval = 15 * time.Second

var errTooManyWatches = fmt.Errorf("%w: the gateway's other connections are kept for calls that end; watch groups instead of single keys, or allow more connections", kvstore.ErrOverloaded)

// watchRegistry are the streams of events of a handler.
type watchRegistry struct {
	running atomic.Int64
	// shutdowns has, for each server, a context that ends when it shuts down. It would else
	// wait for the streams, which never end.
	shutdowns sync.Map
}

// A shutdownNotifier is an http.Server.
type shutdownNotifier interface{ RegisterOnShutdown(func()) }

func (ws *watchRegistry) shutdownContext(server shutdownNotifier) context.Context {
	if server == nil {
		return context.Background()
	}
	if ctx, ok := ws.shutdowns.Load(server); ok {
		return ctx.(context.Context)
	}
	ctx, cancel := context.WithCancel(context.Background())
	server.RegisterOnShutdown(cancel)
	ws.shutdowns.Store(server, ctx)
	return ctx
}

// watchOptions say what a watch follows, and from where. A browser that connects again sends the
// same URL, so its header counts over the parameter.
func (c *call) watchOptions() ([]kvstore.WatchOption, error) {
	opts := []kvstore.WatchOption{c.level, kvstore.WatchCursor(cmp.Or(c.r.Header.Get("Last-Event-ID"), c.cursor))}
	if c.heartbeat {
		opts = append(opts, kvstore.Heartbeat)
	}
	switch {
	case c.hasPrefix == (c.keyInQuery || c.group != nil):
		return nil, invalidf("give one of key=KEY, group=GROUP and prefix=PREFIX, or a group and a name in it as the key; prefix= alone is all keys")
	case c.keyInQuery:
		return append(opts, kvstore.Key(joinKey(c.group, c.key))), nil
	case c.group != nil:
		return append(opts, kvstore.Group(*c.group)), nil
	}
	return append(opts, kvstore.Prefix(c.prefix)), nil
}

// handleWatch answers with server-sent events. The first of them decides the status. A later error is
// the last event, and the end of the timeout or of the server just ends the answer.
func (c *call) handleWatch() error {
	watcher, ok := c.handler.kv.(kvstore.Watcher)
	if !ok {
		return notImplemented("the store behind this gateway has no watches")
	}
	opts, err := c.watchOptions()
	if err != nil {
		return err
	}
	defer c.handler.watches.running.Add(-1)
	if limit := c.handler.opts.MaxConnections - c.handler.opts.MaxConnections*2/probeReserveDivisor; c.handler.watches.running.Add(1) > int64(limit) && c.conn != nil {
		return errTooManyWatches
	}
	s := &eventStream{call: c}
	ctx, end := s.startMonitors()
	for e, failed := range watcher.Watch(ctx, opts...) {
		e.Cause, err = c.caller.Conceal(e.Cause), cmp.Or(s.recheckAccess(), c.caller.Conceal(failed))
		if err == nil {
			err = s.send(e)
		}
		if err != nil || c.r.Method == http.MethodHead {
			break
		}
	}
	over := ctx.Err() != nil
	end()
	if denied := s.recheckAccess(); denied != nil {
		err = denied
		over = false
	}
	switch {
	case err != nil && !over && !s.mu.headerSent:
		return err
	case err != nil && !over:
		_ = s.write("event: error\ndata: ", jsonLine(problemFromError(err))) // the error may be that the caller is gone
	case !s.mu.headerSent:
		_ = s.write(":", jsonLine(nil)) // for the status
	}
	c.setWriteDeadline(run.Now().Add(min(disconnectProbeInterval, c.handler.opts.Patience))) // for the end of the answer
	return nil
}

// An eventStream is an answer of server-sent events.
type eventStream struct {
	*call
	caughtUp bool // the first state has been sent
	// refusal is set for good when the caller has lost the right to watch.
	refusal struct {
		sync.Mutex
		err error
	}
	mu struct {
		sync.Mutex      // held while writing
		headerSent bool // the status was sent
	}
	deadline struct {
		sync.Mutex
		final bool // the server shuts down, or the caller is denied
	}
}

// updateWriteDeadline sets the deadline for writing, unless the final one is set. A write that put that off
// would hold up the shutdown for as long as its caller does not read.
func (s *eventStream) updateWriteDeadline(t time.Time, final bool) {
	s.deadline.Lock()
	defer s.deadline.Unlock()
	if !s.deadline.final {
		s.deadline.final = final
		s.setWriteDeadline(t)
	}
}

// recheckAccess tells why the caller may watch no longer, or returns nil.
func (s *eventStream) recheckAccess() error {
	s.refusal.Lock()
	defer s.refusal.Unlock()
	if s.refusal.err == nil {
		s.refusal.err = s.authorize()
	}
	return s.refusal.err
}

// waitForRevocation returns when the caller has lost the right to watch, or ctx has ended.
func (s *eventStream) waitForRevocation(ctx context.Context) {
	for changed := s.handler.guard.Judge.Changed(); s.recheckAccess() == nil; {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			changed = s.handler.guard.Judge.Changed()
		}
	}
	s.updateWriteDeadline(run.Now().Add(disconnectProbeInterval), true) // a caller may have stopped reading
}

// startMonitors sends comments, and gives a context that ends with the call, the caller, its right or the server.
func (s *eventStream) startMonitors() (ctx context.Context, end func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	server, _ := s.r.Context().Value(http.ServerContextKey).(shutdownNotifier)
	s.setWriteDeadline(time.Time{}) // waiting for changes is not the caller's fault
	var monitors sync.WaitGroup
	monitors.Go(func() {
		defer cancel()
		s.sendKeepAlives(ctx)
	})
	monitors.Go(func() {
		defer cancel()
		s.waitForRevocation(ctx)
	})
	monitors.Add(1)
	stop := context.AfterFunc(s.handler.watches.shutdownContext(server), func() {
		defer monitors.Done()
		cancel()
		s.updateWriteDeadline(run.Now().Add(disconnectProbeInterval), true) // a caller may have stopped reading
	})
	return ctx, func() {
		cancel()
		if stop() {
			monitors.Done()
		}
		monitors.Wait()
	}
}

// sendKeepAlives goes on until a write fails. When the caller's input ends it writes sooner: one who has
// gone looks like one who has only closed the sending side.
func (s *eventStream) sendKeepAlives(ctx context.Context) {
	for pause, input := keepAliveInterval, s.r.Context().Done(); ; {
		select {
		case <-ctx.Done():
			return
		case <-input:
			pause = disconnectProbeInterval / 4
			input = nil
		case <-time.After(pause):
			pause = min(2*pause, keepAliveInterval)
			s.mu.Lock()
			begun := s.mu.headerSent
			s.mu.Unlock()
			if begun && s.write(":", jsonTemplate{skeleton: []byte("\n")}) != nil {
				return
			}
		}
	}
}

// A freshnessEvent is the data of caught_up and of stale. Callers have other clocks, so it tells an age.
type freshnessEvent struct {
	AgeMillis *int64 `json:"age_ms,omitempty"`
	Error     string `json:"error,omitempty"`
	Message   string `json:"message,omitempty"`
}

func (s *eventStream) send(e kvstore.Event) error {
	head := "event: " + e.Kind.String() + "\nid: " + string(e.Cursor()) + "\ndata: "
	if e.Kind == kvstore.Stored || e.Kind == kvstore.Deleted || e.Kind == kvstore.Expired {
		if err := s.reserveMemory(totalValueBytes(e.Item)); err != nil {
			return err
		}
		defer s.releaseMemory(totalValueBytes(e.Item))
		// The first state comes in one go, and the caught_up behind it flushes what is left.
		return s.writeEvent(head, itemTemplate(e.Item), s.caughtUp)
	}
	s.caughtUp = s.caughtUp || e.Kind == kvstore.CaughtUp
	var p freshnessEvent
	if !e.AsOf.IsZero() {
		p.AgeMillis = new((run.Since(e.AsOf) + time.Millisecond - 1).Milliseconds())
	}
	if e.Cause != nil {
		problem := problemFromError(e.Cause)
		p.Error = problem.Code
		p.Message = problem.Message
	}
	return s.write(head, jsonLine(p))
}

func jsonLine(v any) jsonTemplate {
	b, _ := json.Marshal(v) // the types of this package can be
	return jsonTemplate{skeleton: append(b, '\n')}
}

// write sends one event or comment at once, and gives the caller Options.Patience to take it.
func (s *eventStream) write(head string, data jsonTemplate) error {
	return s.writeEvent(head, data, true)
}

func (s *eventStream) writeEvent(head string, data jsonTemplate, flush bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.headerSent {
		s.mu.headerSent = true
		web.SetType(s.w, "text/event-stream")
		s.w.Header().Set("X-Accel-Buffering", "no") // else nginx holds events back
	}
	if s.r.Method == http.MethodHead {
		return nil
	}
	s.updateWriteDeadline(run.Now().Add(s.handler.opts.Patience), false)
	defer s.updateWriteDeadline(time.Time{}, false)
	if _, err := io.WriteString(s.w, head); err != nil {
		return err
	}
	if err := data.write(s.w); err != nil {
		return err
	}
	if _, err := io.WriteString(s.w, "\n"); err != nil || !flush {
		return err
	}
	return http.NewResponseController(s.w).Flush()
}
