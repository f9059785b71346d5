package outlet

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
)

// NewQueuedLogger returns a logger that passes its lines to l through a queue, so that a slow handler cannot block
// the node. If l is already queued it is returned unchanged, so that all parts of a process share one queue and one
// count of dropped lines.
func NewQueuedLogger(l *slog.Logger) (*slog.Logger, *CallbackQueue) {
	if h, ok := l.Handler().(queueingHandler); ok {
		return l, &h.log.CallbackQueue
	}
	h := queueingHandler{recoveringHandler{l.Handler()}, new(logQueue)}
	return slog.New(h), &h.log.CallbackQueue
}

type logQueue struct {
	CallbackQueue
	// dropsReported is the number of dropped log lines that have already been mentioned in a warning. Only the
	// queue's goroutine uses it.
	dropsReported uint64
}

type queueingHandler struct {
	next slog.Handler
	log  *logQueue
}

func (h queueingHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return h.next.Enabled(ctx, l)
}
func (h queueingHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return queueingHandler{h.next.WithAttrs(a), h.log}
}
func (h queueingHandler) WithGroup(name string) slog.Handler {
	return queueingHandler{h.next.WithGroup(name), h.log}
}

func (h queueingHandler) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	droppedBefore := h.log.DroppedCount()
	h.log.Send(func() {
		if droppedBefore > h.log.dropsReported && h.next.Enabled(ctx, slog.LevelWarn) {
			gap := slog.NewRecord(r.Time, slog.LevelWarn, "kvstore: log lines were dropped, because the output was slow or closed", 0)
			gap.Add("lines", droppedBefore-h.log.dropsReported)
			if h.next.Handle(ctx, gap) == nil {
				h.log.dropsReported = droppedBefore
			}
		}
		if h.next.Handle(ctx, r) != nil {
			h.log.dropped.Add(1)
		}
	})
	return nil
}

// WithPanicRecovery returns a logger that recovers from a panic in l's handler and loses only the affected line.
func WithPanicRecovery(l *slog.Logger) *slog.Logger {
	switch l.Handler().(type) {
	case recoveringHandler, queueingHandler:
		return l
	}
	return slog.New(recoveringHandler{l.Handler()})
}

// CallListener calls a user's event listener. If the listener panics, CallListener logs the panic and returns
// normally.
func CallListener[Info any](log *slog.Logger, listener func(Info), info Info) {
	defer func() {
		if p := recover(); p != nil {
			log.Error("an event listener has panicked", "event", info, "panic", p, "stack", string(debug.Stack()))
		}
	}()
	listener(info)
}

type recoveringHandler struct{ next slog.Handler }

// Enabled implements slog.Handler. If the wrapped handler panics, it returns true, so that the line goes on to
// Handle instead of being dropped silently.
func (g recoveringHandler) Enabled(ctx context.Context, l slog.Level) (enabled bool) {
	defer func() { enabled = recover() != nil || enabled }()
	return g.next.Enabled(ctx, l)
}

func (g recoveringHandler) Handle(ctx context.Context, r slog.Record) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the log handler panicked: %v", p)
		}
	}()
	return g.next.Handle(ctx, r)
}

func (g recoveringHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return g.wrapDerivedHandler(func() slog.Handler { return g.next.WithAttrs(a) })
}

func (g recoveringHandler) WithGroup(name string) slog.Handler {
	return g.wrapDerivedHandler(func() slog.Handler { return g.next.WithGroup(name) })
}

// wrapDerivedHandler adds panic recovery to the handler that newHandler returns. If newHandler itself panics, it
// returns g.
func (g recoveringHandler) wrapDerivedHandler(newHandler func() slog.Handler) (h slog.Handler) {
	defer func() {
		if recover() != nil {
			h = g
		}
	}()
	return recoveringHandler{newHandler()}
}
